//! MySQL's syntax for translated views.

use crate::engine::object_syntax::ObjectSyntax;

pub(super) struct MysqlObjectSyntax;

impl ObjectSyntax for MysqlObjectSyntax {
    /// By default a view would run with the privileges of Sterna's account, and stop working when
    /// that account is dropped.
    fn create_view_keywords(&self) -> &'static str {
        "CREATE SQL SECURITY INVOKER VIEW"
    }
}
