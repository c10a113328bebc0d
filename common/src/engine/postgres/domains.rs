//! Moves the NOT NULL, default and CHECK constraints of domains to their columns, for an engine that
//! has no domains. Definitions are read as the catalog prints them.

use crate::schema::{
    CanonicalType, CheckConstraint, ColumnDefault, Engine, SchemaObject, TableSchema,
};

/// What a domain and the domains below it impose on a value.
#[derive(Default)]
struct Domain<'a> {
    /// The type below all domains.
    base_type: &'a str,
    /// Whether a collation may equate different strings.
    has_collation: bool,
    not_null: bool,
    default: Option<&'a str>,
    /// The name and the parenthesized condition of each constraint.
    checks: Vec<(&'a str, &'a str)>,
}

impl<'a> Domain<'a> {
    fn find(type_name: &'a str, domains: &'a [SchemaObject]) -> Option<Domain<'a>> {
        let object = domains.iter().find(|object| object.name == type_name)?;
        let (syntax, sql) = (Engine::Postgres.syntax(), object.statements.first()?);
        let mut rest = &sql[syntax.find(sql, " AS ")? + " AS ".len()..];
        // Removes the clause that starts with the last `keyword` outside parentheses.
        let mut take_last = |keyword: &str| {
            let tokens = syntax.tokens(rest);
            let found = tokens.filter(|token| token.depth == 0 && token.text == keyword);
            let token = found.last()?;
            let clause = rest[token.end()..].trim();
            rest = rest[..token.start].trim_end();
            Some(clause)
        };
        let mut checks = Vec::new();
        while let Some(clause) = take_last("CONSTRAINT") {
            let (name, check) = syntax.split_first(clause);
            checks.insert(0, (name, check.strip_prefix(" CHECK ")?));
        }
        let not_null = take_last("NOT").is_some();
        let default = take_last("DEFAULT");
        let collation = take_last("COLLATE");
        // A domain is defined after its base type, so the recursion ends.
        let mut domain = Domain::find(rest, domains).unwrap_or(Domain {
            base_type: rest,
            ..Domain::default()
        });
        domain.has_collation |= collation.is_some_and(|name| !name.ends_with("\"C\""));
        domain.not_null |= not_null;
        // A domain copies the default of its base type when it is created.
        domain.default = default;
        domain.checks.extend(checks);
        Some(domain)
    }
}

/// Implements `TypeMapping::inline_domains`.
pub(super) fn inline_domains(table: &mut TableSchema, domains: &[SchemaObject]) {
    let (syntax, lexis) = (Engine::Postgres.syntax(), &Engine::Postgres.facts().lexis);
    for column in &mut table.columns {
        let element_type = column.native_type.trim_end_matches("[]");
        let Some(domain) = Domain::find(element_type, domains) else {
            continue;
        };
        let (name, is_array) = (
            lexis.quoted(&column.name),
            column.native_type.ends_with("[]"),
        );
        let is_text = matches!(
            domain.base_type.split('(').next(),
            Some("text" | "character varying")
        );
        let value = if is_array {
            // No engine can check each element, so translation reports the constraint as omitted.
            format!("unnest({name})")
        } else if is_text && !domain.has_collation && !domain.base_type.ends_with("[]") {
            // The translator compares the values of an unknown type only after a cast.
            format!("({name})::text")
        } else {
            name
        };
        for (constraint, condition) in domain.checks {
            let parts = syntax.tokens(condition).map(|token| match token.text {
                "VALUE" => value.as_str(),
                text => text,
            });
            let constraint = syntax.unquote(constraint);
            table.checks.push(CheckConstraint {
                name: format!("{}_{}_{constraint}", table.name, column.name),
                expression: parts.collect(),
            });
        }
        if !is_array {
            let default = domain
                .default
                .map(|sql| parse_default(sql, &column.canonical));
            column.nullable &= !domain.not_null;
            column.default = column.default.take().or(default);
        }
    }
}

/// Returns a constant as a literal, which every version of every engine accepts as a default.
fn parse_default(sql: &str, canonical: &CanonicalType) -> ColumnDefault {
    let syntax = Engine::Postgres.syntax();
    let (first, rest) = syntax.split_first(sql);
    let is_string = first.starts_with('\'')
        && matches!(
            canonical,
            CanonicalType::Text { .. } | CanonicalType::Enum { .. }
        );
    if is_string || (rest.is_empty() && first.parse::<u64>().is_ok()) {
        ColumnDefault::Literal(syntax.unquote(first))
    } else {
        ColumnDefault::Expression(sql.to_owned())
    }
}
