//! A sequence that is stored in chunks of a few kilobytes, so that an insertion or a removal moves little memory.

use std::cmp::Ordering;
use std::{mem, slice, vec};

/// The place of an item, or of the gap before it. In the last chunk, the offset may also be that after the last item.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    chunk: usize,
    offset: usize,
}

/// The chunks of a sequence. Most sequences are short, and then need only one allocation.
#[derive(Clone)]
enum Storage<T> {
    One(Vec<T>),
    /// At least two chunks, none of which is empty.
    Several(Vec<Vec<T>>),
}

#[derive(Clone)]
pub(crate) struct Chunks<T> {
    storage: Storage<T>,
    len: usize,
}

impl<T> Chunks<T> {
    /// Maximum number of items in a chunk. Under test it is small, so that short sequences have many chunks.
    const CAPACITY: usize = match size_of::<T>() {
        _ if cfg!(test) => 4,
        0..=32 => 128,
        33..=64 => 64,
        _ => 32,
    };

    pub(crate) const fn new() -> Self {
        Self {
            storage: Storage::One(Vec::new()),
            len: 0,
        }
    }

    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    fn chunks(&self) -> &[Vec<T>] {
        match &self.storage {
            Storage::One(items) => slice::from_ref(items),
            Storage::Several(chunks) => chunks,
        }
    }

    fn chunks_mut(&mut self) -> &mut [Vec<T>] {
        match &mut self.storage {
            Storage::One(items) => slice::from_mut(items),
            Storage::Several(chunks) => chunks,
        }
    }

    /// The position after the last item.
    pub(crate) fn end(&self) -> Position {
        let chunk = self.chunks().len() - 1;
        let offset = self.chunks()[chunk].len();
        Position { chunk, offset }
    }

    pub(crate) fn first(&self) -> Option<Position> {
        (self.len > 0).then_some(Position::default())
    }

    pub(crate) fn last(&self) -> Option<Position> {
        let Position { chunk, offset } = self.end();
        let offset = offset.checked_sub(1)?;
        Some(Position { chunk, offset })
    }

    /// The position after the item at `position`.
    pub(crate) fn after(&self, mut position: Position) -> Position {
        position.offset += 1;
        self.normalized(position)
    }

    /// Turns the end of any chunk but the last into the start of the next.
    fn normalized(&self, position: Position) -> Position {
        let Position { chunk, offset } = position;
        let chunks = self.chunks();
        if chunk + 1 < chunks.len() && offset == chunks[chunk].len() {
            return Position {
                chunk: chunk + 1,
                offset: 0,
            };
        }
        position
    }

    pub(crate) fn at(&self, position: Position) -> &T {
        &self.chunks()[position.chunk][position.offset]
    }

    pub(crate) fn at_mut(&mut self, position: Position) -> &mut T {
        &mut self.chunks_mut()[position.chunk][position.offset]
    }

    /// A binary search, with the result of [`slice::binary_search_by`].
    pub(crate) fn search(&self, compare: impl Fn(&T) -> Ordering) -> Result<Position, Position> {
        let (chunk, items) = match &self.storage {
            Storage::One(items) => (0, items),
            Storage::Several(chunks) => {
                // The last chunk whose first item is not greater.
                let chunk = chunks[1..].partition_point(|items| compare(&items[0]).is_le());
                (chunk, &chunks[chunk])
            }
        };
        match items.binary_search_by(compare) {
            Ok(offset) => Ok(Position { chunk, offset }),
            Err(offset) => Err(self.normalized(Position { chunk, offset })),
        }
    }

    /// Inserts an item before the one at `position`, and returns it.
    #[inline(never)]
    pub(crate) fn insert(&mut self, mut position: Position, item: T) -> &mut T {
        if self.chunks()[position.chunk].len() == Self::CAPACITY {
            // Ascending insertions leave full chunks behind.
            let offset = if position.offset == Self::CAPACITY {
                Self::CAPACITY
            } else {
                Self::CAPACITY / 2
            };
            self.split_chunk(Position { offset, ..position });
            if position.offset >= offset {
                position.chunk += 1;
                position.offset -= offset;
            }
        }
        self.len += 1;
        self.chunks_mut()[position.chunk].insert_mut(position.offset, item)
    }

    /// Moves the items from `position` to the end of their chunk into a new chunk.
    #[cold]
    fn split_chunk(&mut self, position: Position) {
        let mut chunks = self.take_chunks();
        let moved = chunks[position.chunk].split_off(position.offset);
        chunks.insert(position.chunk + 1, moved);
        self.storage = Storage::Several(chunks);
    }

    fn take_chunks(&mut self) -> Vec<Vec<T>> {
        match &mut self.storage {
            Storage::One(items) => vec![mem::take(items)],
            Storage::Several(chunks) => mem::take(chunks),
        }
    }

    fn put_chunks(&mut self, mut chunks: Vec<Vec<T>>) {
        self.storage = match &mut chunks[..] {
            [items] => Storage::One(mem::take(items)),
            _ => Storage::Several(chunks),
        };
    }

    /// Removes an item, and returns it with the new position of the next one.
    #[inline(never)]
    pub(crate) fn remove(&mut self, mut position: Position) -> (T, Position) {
        let chunk = position.chunk;
        let item = self.chunks_mut()[chunk].remove(position.offset);
        self.len -= 1;
        // Merging keeps a few surviving items from occupying a chunk each.
        let chunks = self.chunks();
        let len = chunks[chunk].len();
        let fits = |other: &Vec<T>| len == 0 || len + other.len() <= Self::CAPACITY / 2;
        if chunk > 0 && fits(&chunks[chunk - 1]) {
            position.chunk -= 1;
            position.offset += chunks[chunk - 1].len();
            self.merge_with_next(chunk - 1);
        } else if chunk + 1 < chunks.len() && fits(&chunks[chunk + 1]) {
            self.merge_with_next(chunk);
        }
        (item, self.normalized(position))
    }

    #[cold]
    fn merge_with_next(&mut self, chunk: usize) {
        let mut chunks = self.take_chunks();
        let mut next = chunks.remove(chunk + 1);
        chunks[chunk].append(&mut next);
        self.put_chunks(chunks);
    }

    /// Removes the items from `position` on, and returns them.
    pub(crate) fn split_off(&mut self, position: Position) -> Self {
        if position == Position::default() {
            return mem::replace(self, Self::new());
        }
        let mut rest = Self::new();
        if position == self.end() {
            return rest;
        }
        if position.offset > 0 {
            self.split_chunk(position);
        }
        let mut chunks = self.take_chunks();
        rest.put_chunks(chunks.split_off(position.chunk + usize::from(position.offset > 0)));
        self.put_chunks(chunks);
        rest.len = rest.chunks().iter().map(Vec::len).sum();
        self.len -= rest.len;
        rest
    }

    pub(crate) fn walk(&self) -> Shared<'_, T> {
        match &self.storage {
            Storage::One(items) => Walk::of_items(items.iter()),
            Storage::Several(chunks) => Walk::of_chunks(chunks.iter()),
        }
    }

    pub(crate) fn walk_mut(&mut self) -> Exclusive<'_, T> {
        match &mut self.storage {
            Storage::One(items) => Walk::of_items(items.iter_mut()),
            Storage::Several(chunks) => Walk::of_chunks(chunks.iter_mut()),
        }
    }

    pub(crate) fn into_walk(self) -> Owned<T> {
        match self.storage {
            Storage::One(items) => Walk::of_items(items.into_iter()),
            Storage::Several(chunks) => Walk::of_chunks(chunks.into_iter()),
        }
    }

    /// The items from `start` to before `end`.
    pub(crate) fn between(&self, start: Position, end: Position) -> Shared<'_, T> {
        if start >= end {
            return Walk::of_items(slice::Iter::default());
        }
        let last = &self.chunks()[end.chunk][..end.offset];
        if start.chunk == end.chunk {
            return Walk::of_items(last[start.offset..].iter());
        }
        Walk {
            front: self.chunks()[start.chunk][start.offset..].iter(),
            middle: self.chunks()[start.chunk + 1..end.chunk].iter(),
            back: last.iter(),
        }
    }

    /// Like [`Self::between`], with mutable items.
    pub(crate) fn between_mut(&mut self, start: Position, end: Position) -> Exclusive<'_, T> {
        if start >= end {
            return Walk::of_items(slice::IterMut::default());
        }
        match &mut self.chunks_mut()[start.chunk..=end.chunk] {
            [first, middle @ .., last] => Walk {
                front: first[start.offset..].iter_mut(),
                middle: middle.iter_mut(),
                back: last[..end.offset].iter_mut(),
            },
            single => Walk::of_items(single[0][start.offset..end.offset].iter_mut()),
        }
    }

    #[cfg(test)]
    pub(crate) fn sizes(&self) -> Vec<usize> {
        self.chunks().iter().map(Vec::len).collect()
    }
}

pub(crate) type Shared<'a, T> = Walk<slice::Iter<'a, Vec<T>>, slice::Iter<'a, T>>;
pub(crate) type Exclusive<'a, T> = Walk<slice::IterMut<'a, Vec<T>>, slice::IterMut<'a, T>>;
pub(crate) type Owned<T> = Walk<vec::IntoIter<Vec<T>>, vec::IntoIter<T>>;

/// Like `Flatten`, but it can begin and end within a chunk.
#[derive(Clone)]
pub(crate) struct Walk<C, I> {
    front: I,
    middle: C,
    back: I,
}

impl<C, I> Walk<C, I>
where
    C: DoubleEndedIterator<Item: IntoIterator<IntoIter = I>> + Default,
    I: DoubleEndedIterator + Default,
{
    fn of_items(items: I) -> Self {
        Self {
            front: items,
            middle: C::default(),
            back: I::default(),
        }
    }

    fn of_chunks(chunks: C) -> Self {
        Self {
            front: I::default(),
            middle: chunks,
            back: I::default(),
        }
    }

    #[inline]
    pub(crate) fn next(&mut self) -> Option<I::Item> {
        loop {
            if let Some(item) = self.front.next() {
                return Some(item);
            }
            match self.middle.next() {
                Some(chunk) => self.front = chunk.into_iter(),
                None => return self.back.next(),
            }
        }
    }

    #[inline]
    pub(crate) fn next_back(&mut self) -> Option<I::Item> {
        loop {
            if let Some(item) = self.back.next_back() {
                return Some(item);
            }
            match self.middle.next_back() {
                Some(chunk) => self.back = chunk.into_iter(),
                None => return self.front.next_back(),
            }
        }
    }
}
