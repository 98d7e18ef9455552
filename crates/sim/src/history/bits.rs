//! Sets of a key's writes, by index.

/// A set of small numbers.
#[derive(Clone, Debug, Default)]
pub struct BitSet(Vec<u64>);

impl BitSet {
    pub fn insert(&mut self, number: usize) {
        let word = number / 64;
        if self.0.len() <= word {
            self.0.resize(word + 1, 0);
        }
        self.0[word] |= 1 << (number % 64);
    }

    pub fn contains(&self, number: usize) -> bool {
        self.0.get(number / 64).is_some_and(|word| word >> (number % 64) & 1 == 1)
    }

    pub fn union_with(&mut self, other: &Self) {
        if self.0.len() < other.0.len() {
            self.0.resize(other.0.len(), 0);
        }
        for (word, other_word) in self.0.iter_mut().zip(&other.0) {
            *word |= other_word;
        }
    }

    /// Returns the lowest number in `self` that is not in `other`.
    pub fn first_missing_in(&self, other: &Self) -> Option<usize> {
        self.0.iter().enumerate().find_map(|(index, &word)| {
            let missing = word & !other.0.get(index).copied().unwrap_or(0);
            (missing != 0).then(|| index * 64 + missing.trailing_zeros() as usize)
        })
    }

    /// The numbers in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.0.len() * 64).filter(|&number| self.contains(number))
    }
}

impl PartialEq for BitSet {
    fn eq(&self, other: &Self) -> bool {
        self.first_missing_in(other).is_none() && other.first_missing_in(self).is_none()
    }
}

impl FromIterator<usize> for BitSet {
    fn from_iter<T: IntoIterator<Item = usize>>(numbers: T) -> Self {
        let mut bits = Self::default();
        numbers.into_iter().for_each(|number| bits.insert(number));
        bits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn union_and_difference() {
        let mut subset: BitSet = [1, 64].into_iter().collect();
        let superset: BitSet = [1, 3, 64, 200].into_iter().collect();
        assert_eq!(subset.first_missing_in(&superset), None);
        assert_eq!(superset.first_missing_in(&subset), Some(3));
        subset.union_with(&superset);
        assert!(subset == superset && subset.contains(200) && !subset.contains(201));
        assert_eq!(subset.iter().collect::<Vec<_>>(), [1, 3, 64, 200]);
    }
}
