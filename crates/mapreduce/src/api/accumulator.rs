//! The combiner's accumulator.

/// The accumulated value of one key in the combiner's hash table.
pub struct Accumulator<'a> {
    /// The space reserved for the value in the arena.
    space: &'a mut [u8],
    length: usize,
    /// The overflow buffer, which holds the value once it no longer fits in the arena entry.
    overflow: &'a mut Vec<u8>,
    has_overflowed: bool,
}

impl<'a> Accumulator<'a> {
    /// Wraps the first `length` bytes of `space`. The value moves to `overflow` if it outgrows
    /// `space`.
    pub(crate) fn new(
        space: &'a mut [u8],
        length: usize,
        overflow: &'a mut Vec<u8>,
    ) -> Accumulator<'a> {
        Accumulator { length: length.min(space.len()), space, overflow, has_overflowed: false }
    }

    /// Returns the value.
    #[inline]
    pub fn bytes(&self) -> &[u8] {
        if self.has_overflowed {
            self.overflow
        } else {
            self.space.get(..self.length).unwrap_or_default()
        }
    }

    /// Returns the value for in-place modification.
    #[inline]
    pub fn bytes_mut(&mut self) -> &mut [u8] {
        if self.has_overflowed {
            self.overflow
        } else {
            self.space.get_mut(..self.length).unwrap_or_default()
        }
    }

    /// Replaces the value.
    pub fn replace(&mut self, value: &[u8]) {
        if !self.has_overflowed
            && let Some(space) = self.space.get_mut(..value.len())
        {
            space.copy_from_slice(value);
            self.length = value.len();
            return;
        }
        self.has_overflowed = true;
        self.overflow.clear();
        self.overflow.extend_from_slice(value);
    }

    /// Appends bytes to the value.
    pub fn append(&mut self, bytes: &[u8]) {
        if !self.has_overflowed {
            let end = self.length + bytes.len();
            if let Some(space) = self.space.get_mut(self.length..end) {
                space.copy_from_slice(bytes);
                self.length = end;
                return;
            }
            self.has_overflowed = true;
            self.overflow.clear();
            self.overflow.extend_from_slice(self.space.get(..self.length).unwrap_or_default());
        }
        self.overflow.extend_from_slice(bytes);
    }

    /// Returns the value's length if it is still in place, or `None` if it moved to the overflow
    /// buffer.
    #[inline]
    pub(crate) fn length_in_place(&self) -> Option<usize> {
        (!self.has_overflowed).then_some(self.length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overflowing_value_keeps_its_bytes() {
        let (mut space, mut overflow) = (*b"ab....", Vec::new());
        let mut accumulator = Accumulator::new(&mut space, 2, &mut overflow);
        accumulator.append(b"cd");
        assert_eq!((accumulator.bytes(), accumulator.length_in_place()), (&b"abcd"[..], Some(4)));
        accumulator.append(b"efg");
        assert_eq!((accumulator.bytes(), accumulator.length_in_place()), (&b"abcdefg"[..], None));
        accumulator.bytes_mut()[0] = b'A';
        accumulator.append(b"h");
        assert_eq!(accumulator.bytes(), b"Abcdefgh");
        accumulator.replace(b"x");
        assert_eq!(accumulator.bytes(), b"x");
    }

    #[test]
    fn replacement_that_fits_stays_in_place() {
        let (mut space, mut overflow) = (*b"ab..", Vec::new());
        let mut accumulator = Accumulator::new(&mut space, 2, &mut overflow);
        accumulator.replace(b"wxyz");
        assert_eq!((accumulator.bytes(), accumulator.length_in_place()), (&b"wxyz"[..], Some(4)));
        accumulator.replace(b"");
        assert_eq!((accumulator.bytes(), accumulator.length_in_place()), (&b""[..], Some(0)));
    }
}
