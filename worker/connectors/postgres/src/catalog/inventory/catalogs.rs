//! Classifies every system catalog, and every kind of object in the catalogs that hold several.

/// How to list the objects of a catalog. The expressions refer to its row as `x`.
pub(super) struct Listing {
    pub catalog: &'static str,
    /// The object's name in the form of `SchemaObject::name`.
    pub name: &'static str,
    pub place: Place,
    /// The code of the object's kind, or NULL if the row is part of another object or Sterna's own.
    pub code: &'static str,
    /// The kind of each code.
    pub kinds: &'static [(&'static str, &'static str)],
}

/// What contains an object, with the expression for the container's OID.
#[derive(Clone, Copy)]
pub(super) enum Place {
    Database,
    Schema(&'static str),
    Relation(&'static str),
}

use Place::{Database, Relation, Schema};

/// The catalogs with several kinds of objects, or with rows to skip.
const MIXED: [Listing; 10] = [
    Listing {
        catalog: "pg_class",
        name: "x.oid::regclass",
        place: Relation("x.oid"),
        code: "CASE WHEN x.relkind NOT IN ('i', 'I', 't', 'c') THEN x.relkind END",
        kinds: &[
            ("r", "table"),
            ("p", "table"),
            ("v", "view"),
            ("m", "materialized view"),
            ("S", "sequence"),
            ("f", "foreign table"),
        ],
    },
    Listing {
        catalog: "pg_constraint",
        name: "CASE WHEN x.contype IN ('c', 'n') AND NOT x.convalidated THEN format('%I on %s', \
               x.conname, x.conrelid::regclass) ELSE x.conname::text END",
        place: Relation("x.conrelid"),
        code: "CASE WHEN x.conrelid = 0 OR NOT x.conislocal OR x.conparentid <> 0 THEN NULL WHEN \
               x.contype IN ('c', 'n') AND NOT x.convalidated THEN 'not valid' WHEN x.contype NOT IN \
               ('n', 't') THEN x.contype::text END",
        kinds: &[
            ("p", "primary key"),
            ("u", "index"),
            ("x", "index"),
            ("f", "foreign key"),
            ("c", "check constraint"),
            ("not valid", "check"),
        ],
    },
    Listing {
        catalog: "pg_type",
        name: "format_type(x.oid, NULL)",
        place: Schema("x.typnamespace"),
        code: "CASE WHEN x.typarray <> 0 OR x.typelem = 0 THEN x.typtype END",
        kinds: &[
            ("b", "type"),
            ("c", "type"),
            ("e", "type"),
            ("p", "type"),
            ("r", "type"),
            ("d", "domain"),
        ],
    },
    Listing {
        catalog: "pg_proc",
        name: "x.oid::regprocedure",
        place: Schema("x.pronamespace"),
        code: "CASE WHEN x.proname !~ '^sterna_gate_' THEN x.prokind END",
        kinds: &[
            ("f", "function"),
            ("w", "function"),
            ("p", "procedure"),
            ("a", "aggregate"),
        ],
    },
    Listing {
        catalog: "pg_trigger",
        name: "format('%I on %s', x.tgname, x.tgrelid::regclass)",
        place: Relation("x.tgrelid"),
        code: "CASE WHEN NOT x.tgisinternal AND x.tgparentid = 0 AND x.tgname !~ '^sterna_guard_' \
               THEN '' END",
        kinds: &[("", "trigger")],
    },
    Listing {
        catalog: "pg_namespace",
        name: "quote_ident(x.nspname)",
        place: Schema("x.oid"),
        code: "CASE WHEN x.nspname NOT IN ('public', 'sterna', coalesce(current_schema(), '')) THEN '' END",
        kinds: &[("", "schema")],
    },
    Listing {
        catalog: "pg_extension",
        name: "x.extname",
        place: Database,
        code: "CASE WHEN x.extname <> 'plpgsql' THEN '' END",
        kinds: &[("", "extension")],
    },
    Listing {
        catalog: "pg_collation",
        name: "regcollation(x.oid)",
        place: Schema("x.collnamespace"),
        // Administrators import the operating system's collations there.
        code: "CASE WHEN x.collnamespace <> 'pg_catalog'::regnamespace THEN '' END",
        kinds: &[("", "collation")],
    },
    Listing {
        catalog: "pg_operator",
        name: "x.oid::regoperator",
        place: Schema("x.oprnamespace"),
        code: "CASE WHEN x.oprcode::oid <> 0 THEN '' END",
        kinds: &[("", "operator")],
    },
    Listing {
        catalog: "pg_publication",
        name: "quote_ident(x.pubname)",
        place: Database,
        code: "CASE WHEN x.pubname !~ '^sterna_[0-9a-f]{32}' THEN '' END",
        kinds: &[("", "publication")],
    },
];

/// The server's own name for an object, without the default schema.
const IDENTITY: &str = "(SELECT CASE WHEN starts_with(identity, prefix) THEN substr(identity, \
    length(prefix) + 1) ELSE identity END FROM pg_identify_object(x.tableoid, x.oid, 0), \
    concat(quote_ident(current_schema()), '.') prefix)";

/// The catalogs with one kind of object: the catalog, kind, place and name.
const UNIFORM: [(&str, &str, Place, &str); 17] = [
    (
        "pg_rewrite",
        "rule",
        Relation("x.ev_class"),
        "format('%I on %s', x.rulename, x.ev_class::regclass)",
    ),
    (
        "pg_policy",
        "policy",
        Relation("x.polrelid"),
        "format('%I on %s', x.polname, x.polrelid::regclass)",
    ),
    (
        "pg_cast",
        "cast",
        Database,
        "format('(%s AS %s)', x.castsource::regtype, x.casttarget::regtype)",
    ),
    (
        "pg_statistic_ext",
        "statistics",
        Schema("x.stxnamespace"),
        IDENTITY,
    ),
    (
        "pg_ts_config",
        "text search configuration",
        Schema("x.cfgnamespace"),
        "x.oid::regconfig",
    ),
    (
        "pg_ts_dict",
        "text search dictionary",
        Schema("x.dictnamespace"),
        "x.oid::regdictionary",
    ),
    ("pg_ts_parser", "text search parser", Database, IDENTITY),
    ("pg_ts_template", "text search template", Database, IDENTITY),
    ("pg_opclass", "operator class", Database, IDENTITY),
    ("pg_opfamily", "operator family", Database, IDENTITY),
    ("pg_conversion", "conversion", Database, IDENTITY),
    (
        "pg_transform",
        "transform",
        Database,
        "format('FOR %s LANGUAGE %I', x.trftype::regtype, (SELECT lanname FROM pg_language WHERE oid = x.trflang))",
    ),
    (
        "pg_language",
        "language",
        Database,
        "quote_ident(x.lanname)",
    ),
    ("pg_am", "access method", Database, "quote_ident(x.amname)"),
    (
        "pg_foreign_data_wrapper",
        "foreign data wrapper",
        Database,
        "quote_ident(x.fdwname)",
    ),
    (
        "pg_foreign_server",
        "foreign server",
        Database,
        "quote_ident(x.srvname)",
    ),
    (
        "pg_event_trigger",
        "event trigger",
        Database,
        "quote_ident(x.evtname)",
    ),
];

/// The other catalogs, by the reason why they need no [`Listing`].
const UNLISTED: [&str; 5] = [
    // They have queries of their own.
    "pg_index pg_user_mapping pg_subscription pg_largeobject_metadata pg_db_role_setting \
     pg_seclabel pg_shseclabel pg_shdescription pg_tablespace",
    // They hold details of listed objects.
    "pg_aggregate pg_amop pg_amproc pg_attrdef pg_attribute pg_description pg_enum pg_foreign_table \
     pg_inherits pg_largeobject pg_partitioned_table pg_publication_namespace pg_publication_rel \
     pg_range pg_sequence pg_subscription_rel pg_ts_config_map",
    // They are part of the entry for owners and privileges.
    "pg_auth_members pg_authid pg_default_acl pg_init_privs pg_parameter_acl",
    // They describe the server.
    "pg_database pg_pltemplate pg_replication_origin",
    // The server derives their contents.
    "pg_depend pg_shdepend pg_statistic pg_statistic_ext_data",
];

pub(crate) fn listings() -> impl Iterator<Item = Listing> {
    let uniform = UNIFORM.map(|(catalog, _, place, name)| Listing {
        catalog,
        name,
        place,
        code: "''",
        kinds: &[],
    });
    MIXED.into_iter().chain(uniform)
}

/// Returns the names of all classified catalogs.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    let unlisted = UNLISTED.into_iter().flat_map(str::split_whitespace);
    listings().map(|listing| listing.catalog).chain(unlisted)
}

/// Returns the kind of a listed object, or `None` if its code is unknown.
pub(super) fn kind(catalog: &str, code: &str) -> Option<&'static str> {
    match MIXED.iter().find(|listing| listing.catalog == catalog) {
        Some(listing) => listing
            .kinds
            .iter()
            .find(|kind| kind.0 == code)
            .map(|kind| kind.1),
        None => UNIFORM
            .iter()
            .find(|listing| listing.0 == catalog)
            .map(|listing| listing.1),
    }
}
