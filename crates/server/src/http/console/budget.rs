//! Limits the rendered size of a list. A row limit isn't enough, since each row may repeat a long name in a
//! link or form.

use maud::{Markup, PreEscaped};

/// A soft limit on the rendered size of a list. The row that crosses it is still included.
pub(super) const MAX_LIST_BYTES: usize = 256 << 10;

/// Renders rows until the list is full. Returns the markup and the row count.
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
