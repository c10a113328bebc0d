//! Plans and catalogs of very many tables.
