//! Pairs that a built-in mapper emits together.

/// A few pairs in one buffer, in which the mapper builds them.
///
/// A combiner looks them up together, so that their cache misses overlap.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct Pairs {
    /// The finished pairs, and the start of the next.
    pub(crate) bytes: Vec<u8>,
    /// The offsets of each pair's key, its value, and its end.
    offsets: Vec<[usize; 3]>,
}

impl Pairs {
    /// The number of pairs that are worth emitting together.
    pub(crate) const COUNT: usize = 64;

    /// The size beyond which a batch gains nothing from further pairs.
    const BYTES_MAX: usize = 16 << 10;

    /// Ends a pair, whose key and value start at the given offsets of `bytes`.
    #[inline]
    pub(crate) fn end_pair(&mut self, key: usize, value: usize) {
        self.offsets.push([key, value, self.bytes.len()]);
    }

    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.offsets.len() >= Self::COUNT / 2 || self.bytes.len() >= Self::BYTES_MAX
    }

    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.offsets.clear();
    }

    /// Iterates over chunks of up to [`Pairs::COUNT`] pairs, each as the arguments of
    /// [`Emit::emit_within`](super::Emit::emit_within).
    #[inline]
    pub(crate) fn chunks(
        &self,
    ) -> impl Iterator<Item = impl Iterator<Item = (&[u8], usize, &[u8])> + Clone> {
        let pair = |&[key, value, end]: &[usize; 3]| {
            (&self.bytes[key..], value - key, &self.bytes[value..end])
        };
        self.offsets.chunks(Self::COUNT).map(move |chunk| chunk.iter().map(pair))
    }
}
