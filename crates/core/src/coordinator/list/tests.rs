use bytes::Bytes;

use super::*;
use crate::object::{ObjectKey, ObjectState};
use crate::protocol::collect::CollectRound;
use crate::protocol::request::{Evidence, ListEntry, ListPosition};

const PARTITION: Partition = Partition::new(0);

fn merge(pages: Vec<ListPage>, limit: u32) -> ListPage {
    merge_pages(pages, PartitionCount::new(1).expect("a power of two"), PARTITION, limit)
}

fn entry(name: &str) -> ListEntry {
    ListEntry {
        position: ListPosition(Bytes::copy_from_slice(name.as_bytes())),
        key: ObjectKey::from_names("b", name.to_owned()).expect("short names"),
        outline: ObjectState::default(),
        bytes: 0,
        is_emptied: false,
    }
}

fn page(names: &[&str], next: Option<&str>) -> ListPage {
    let next = next.map(|next| ListPosition(Bytes::copy_from_slice(next.as_bytes())));
    ListPage {
        entries: names.iter().map(|name| entry(name)).collect(),
        next,
        ..ListPage::default()
    }
}

fn names(page: &ListPage) -> Vec<String> {
    page.entries.iter().map(|entry| entry.key.key().to_string()).collect()
}

/// One replica has reached c and the other e. Keys beyond c are left for the next page, since the first
/// replica may have keys there that the second lacks.
#[test]
fn merged_page_ends_at_shortest_page() {
    let merged = merge(vec![page(&["a", "c"], Some("c")), page(&["b", "e"], Some("e"))], 10);
    assert_eq!(names(&merged), ["a", "b", "c"]);
    assert_eq!(merged.next, Some(ListPosition("c".into())));
}

#[test]
fn final_pages_end_listing() {
    let merged = merge(vec![page(&["a"], None), page(&["a", "b"], None)], 10);
    assert_eq!(names(&merged), ["a", "b"]);
    assert_eq!(merged.next, None);
}

#[test]
fn merged_page_is_truncated_to_limit() {
    let merged = merge(vec![page(&["a", "c"], None), page(&["b", "d"], None)], 3);
    assert_eq!(names(&merged), ["a", "b", "c"]);
    assert_eq!(merged.next, Some(ListPosition("c".into())));
}

#[test]
fn missing_key_is_disputed_unless_rounds_match() {
    let page_at_round = |round: Option<u64>, names: &[&str]| {
        let evidence = |round| Evidence {
            rounds: [(PARTITION, CollectRound(round))].into(),
            ..Evidence::default()
        };
        ListPage { evidence: round.map(evidence).map(Box::new), ..page(names, None) }
    };
    let disputed = |round| {
        merge(vec![page_at_round(Some(1), &["a", "b"]), page_at_round(round, &["a"])], 10)
            .take_disputed()
            .len()
    };
    assert_eq!([Some(1), Some(2), None].map(disputed), [0, 1, 1]);
}
