"""The application's releases."""
