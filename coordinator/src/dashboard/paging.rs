//! Searches long lists and divides them into pages.

use serde::{Deserialize, Serialize};

/// Number of rows per page, unless the request asks for another.
const PAGE_ROWS: usize = 50;
const PAGE_ROWS_MAX: usize = 1_000;

/// Selects a page of a list.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PageFilter {
    /// Text that a row must contain, in any case.
    pub search: String,
    pub offset: usize,
    pub limit: Option<usize>,
}

/// The position of a page in its list.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Paging {
    pub total: usize,
    pub matching: usize,
    pub offset: usize,
    pub limit: usize,
}

pub(crate) fn page_rows(limit: Option<usize>) -> usize {
    limit.unwrap_or(PAGE_ROWS).clamp(1, PAGE_ROWS_MAX)
}

/// Returns whether the text contains `search` in any case. An empty search computes no text.
pub(crate) fn matches_search(search: &str, text: impl FnOnce() -> String) -> bool {
    let search = search.trim();
    search.is_empty() || text().to_lowercase().contains(&search.to_lowercase())
}

impl PageFilter {
    /// Returns the requested page of the `rows` whose `text` matches the search.
    pub(crate) fn select<T>(
        &self,
        mut rows: Vec<T>,
        text: impl Fn(&T) -> String,
    ) -> (Paging, Vec<T>) {
        let (total, offset, limit) = (rows.len(), self.offset, page_rows(self.limit));
        rows.retain(|row| matches_search(&self.search, || text(row)));
        let paging = Paging {
            total,
            matching: rows.len(),
            offset,
            limit,
        };
        (paging, rows.into_iter().skip(offset).take(limit).collect())
    }
}
