//! A map from members to values. It is small and accessed after every step, so it is backed by a
//! vector.

use kontiki_types::Member;

#[derive(Debug)]
pub(super) struct ByMember<T>(Vec<(Member, T)>);

impl<T> Default for ByMember<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> ByMember<T> {
    /// Sets the value for `member`, and returns the previous one.
    pub(super) fn insert(&mut self, member: Member, value: T) -> Option<T> {
        match self.0.iter_mut().find(|(other, _)| *other == member) {
            Some((_, existing)) => Some(std::mem::replace(existing, value)),
            None => {
                self.0.push((member, value));
                None
            }
        }
    }

    pub(super) fn remove(&mut self, member: Member) {
        self.0.retain(|(other, _)| *other != member);
    }
}
