//! Looks up the headers that most requests don't have.

use http::{HeaderMap, HeaderName, HeaderValue};

/// A request has few headers, so comparing their names is cheaper than hashing the wanted one.
pub(super) trait RareHeaders {
    fn has(&self, name: &HeaderName) -> bool;

    /// Like [`HeaderMap::get`].
    fn find(&self, name: &HeaderName) -> Option<&HeaderValue>;

    /// Like [`HeaderMap::get_all`].
    fn find_all<'a>(
        &'a self,
        name: &HeaderName,
    ) -> impl Iterator<Item = &'a HeaderValue> + use<'a, Self>;
}

impl RareHeaders for HeaderMap {
    #[inline]
    fn has(&self, name: &HeaderName) -> bool {
        self.keys().any(|key| key == name)
    }

    #[inline]
    fn find(&self, name: &HeaderName) -> Option<&HeaderValue> {
        if self.has(name) { self.get(name) } else { None }
    }

    #[inline]
    fn find_all<'a>(
        &'a self,
        name: &HeaderName,
    ) -> impl Iterator<Item = &'a HeaderValue> + use<'a> {
        let mut values = self.has(name).then(|| self.get_all(name).iter());
        std::iter::from_fn(move || values.as_mut()?.next())
    }
}
