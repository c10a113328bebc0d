"""A multi-tenant Django application whose tenants are separated by row-level security."""
