//! The iterators of the map. They are named types, because the compiler assumes that an `impl Iterator` has a
//! destructor, which would extend each borrow to the end of its scope.

use crate::chunks::{Exclusive, Owned, Shared};

/// Defines an iterator over all entries, which yields a part of each.
macro_rules! all_entries {
    ($name:ident $(<$life:lifetime>)?, $walk:ident, $item:ty, $entry:pat => $part:expr) => {
        pub struct $name<$($life,)? K, V> {
            remaining: usize,
            walk: $walk<$($life,)? (K, V)>,
        }

        impl<$($life,)? K, V> $name<$($life,)? K, V> {
            pub(super) const fn new(remaining: usize, walk: $walk<$($life,)? (K, V)>) -> Self {
                Self { remaining, walk }
            }
        }

        impl<$($life,)? K, V> Iterator for $name<$($life,)? K, V> {
            type Item = $item;

            #[inline]
            fn next(&mut self) -> Option<$item> {
                let $entry = self.walk.next()?;
                self.remaining = self.remaining.wrapping_sub(1);
                Some($part)
            }

            fn size_hint(&self) -> (usize, Option<usize>) {
                (self.remaining, Some(self.remaining))
            }

            fn last(mut self) -> Option<$item> {
                self.next_back()
            }
        }

        impl<$($life,)? K, V> DoubleEndedIterator for $name<$($life,)? K, V> {
            #[inline]
            fn next_back(&mut self) -> Option<$item> {
                let $entry = self.walk.next_back()?;
                self.remaining = self.remaining.wrapping_sub(1);
                Some($part)
            }
        }

        impl<$($life,)? K, V> ExactSizeIterator for $name<$($life,)? K, V> {}
    };
}

all_entries!(Iter<'a>, Shared, (&'a K, &'a V), (key, value) => (key, value));
all_entries!(Keys<'a>, Shared, &'a K, (key, _) => key);
all_entries!(Values<'a>, Shared, &'a V, (_, value) => value);
all_entries!(IterMut<'a>, Exclusive, (&'a K, &'a mut V), (key, value) => (key, value));
all_entries!(ValuesMut<'a>, Exclusive, &'a mut V, (_, value) => value);
all_entries!(IntoIter, Owned, (K, V), entry => entry);

/// Defines an iterator over a range of entries, whose number is unknown.
macro_rules! some_entries {
    ($name:ident<$life:lifetime>, $walk:ident, $item:ty) => {
        pub struct $name<$life, K, V> {
            walk: $walk<$life, (K, V)>,
        }

        impl<$life, K, V> $name<$life, K, V> {
            pub(super) const fn new(walk: $walk<$life, (K, V)>) -> Self {
                Self { walk }
            }
        }

        impl<$life, K, V> Iterator for $name<$life, K, V> {
            type Item = $item;

            #[inline]
            fn next(&mut self) -> Option<$item> {
                let (key, value) = self.walk.next()?;
                Some((key, value))
            }

            fn last(mut self) -> Option<$item> {
                self.next_back()
            }
        }

        impl<$life, K, V> DoubleEndedIterator for $name<$life, K, V> {
            #[inline]
            fn next_back(&mut self) -> Option<$item> {
                let (key, value) = self.walk.next_back()?;
                Some((key, value))
            }
        }
    };
}

some_entries!(Range<'a>, Shared, (&'a K, &'a V));
some_entries!(RangeMut<'a>, Exclusive, (&'a K, &'a mut V));

// A derived `Clone` would demand that keys and values have it too.
impl<K, V> Clone for Iter<'_, K, V> {
    fn clone(&self) -> Self {
        Self::new(self.remaining, self.walk.clone())
    }
}

impl<K, V> Clone for Keys<'_, K, V> {
    fn clone(&self) -> Self {
        Self::new(self.remaining, self.walk.clone())
    }
}

impl<K, V> Clone for Values<'_, K, V> {
    fn clone(&self) -> Self {
        Self::new(self.remaining, self.walk.clone())
    }
}

impl<K, V> Clone for Range<'_, K, V> {
    fn clone(&self) -> Self {
        Self::new(self.walk.clone())
    }
}
