//! One value for each keyspace.

use stator_core::protocol::store::Keyspace;

/// One `T` for each keyspace, accessed without a look-up.
#[derive(Clone, Debug, Default)]
pub(crate) struct PerKeyspace<T>([T; Keyspace::ALL.len()]);

impl<T> PerKeyspace<T> {
    /// Creates a value for each keyspace, stopping at the first error.
    pub(crate) fn try_from_fn<E>(
        mut make: impl FnMut(Keyspace) -> Result<T, E>,
    ) -> Result<Self, E> {
        let [first, second, third] = Keyspace::ALL;
        Ok(Self([make(first)?, make(second)?, make(third)?]))
    }

    pub(crate) fn get(&self, keyspace: Keyspace) -> &T {
        &self.0[usize::from(number(keyspace))]
    }

    pub(crate) fn get_mut(&mut self, keyspace: Keyspace) -> &mut T {
        &mut self.0[usize::from(number(keyspace))]
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter()
    }
}

/// The keyspace's index in [`Keyspace::ALL`], which is also its on-disk id.
pub(crate) const fn number(keyspace: Keyspace) -> u8 {
    match keyspace {
        Keyspace::Objects => 0,
        Keyspace::Hints => 1,
        Keyspace::Meta => 2,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keyspace_number_matches_index() {
        for (index, keyspace) in Keyspace::ALL.into_iter().enumerate() {
            assert_eq!(usize::from(number(keyspace)), index);
        }
    }
}
