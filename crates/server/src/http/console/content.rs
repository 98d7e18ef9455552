//! The body of a page, as a sequence of blocks.

use maud::Markup;

pub(super) struct Block {
    /// The element id, if the block updates live.
    pub(super) live_id: Option<&'static str>,
    pub(super) content: Markup,
}

pub(super) struct Content {
    pub(super) title: String,
    pub(super) blocks: Vec<Block>,
    /// More query parameters for the live updates, which tell them what the static blocks show.
    pub(super) events_query: String,
}

impl Content {
    pub(super) fn new(title: impl Into<String>) -> Self {
        Self { title: title.into(), blocks: Vec::new(), events_query: String::new() }
    }

    pub(super) fn with_events_query(self, events_query: String) -> Self {
        Self { events_query, ..self }
    }

    /// Adds a block that updates live, with `name` as its element id.
    pub(super) fn live(mut self, name: &'static str, content: Markup) -> Self {
        self.blocks.push(Block { live_id: Some(name), content });
        self
    }

    /// Adds a static block, such as a form whose input an update would erase.
    pub(super) fn fixed(mut self, content: Markup) -> Self {
        self.blocks.push(Block { live_id: None, content });
        self
    }
}
