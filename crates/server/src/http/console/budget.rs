//! Limits the size of a list on a page. A limit of rows is not enough: each may repeat a long name in a link or a form.

use maud::{Markup, PreEscaped};

/// A list ends with the row that reaches this size.
pub(super) const MAX_LIST_BYTES: usize = 256 << 10;

/// Renders rows until the list is full. Returns them with their number.
pub(super) fn rows(rows: impl IntoIterator<Item = Markup>) -> (Markup, usize) {
    let (mut html, mut count) = (String::new(), 0);
    for row in rows {
        html.push_str(&row.0);
        count += 1;
        if html.len() >= MAX_LIST_BYTES {
            break;
        }
    }
    (PreEscaped(html), count)
}
