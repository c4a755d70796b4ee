//! Aliases that keep the names of released versions working.

/// Renamed methods.
mod methods {
    use kontiki_types::Instant;

    use crate::{Config, Membership, Payload, Raft, RestartError};

    impl<P: Payload> Raft<P> {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `has_output`")]
        pub fn has_news(&self) -> bool {
            self.has_output()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `bootstrap`")]
        pub fn found(
            config: Config,
            initial: Membership,
            seed: u64,
            now: Instant,
        ) -> Result<Self, RestartError> {
            Self::bootstrap(config, initial, seed, now)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `is_quiescent`")]
        pub fn is_quiet(&self) -> bool {
            self.is_quiescent()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `commit_lag`")]
        pub fn lacks(&self) -> u64 {
            self.commit_lag()
        }
    }
}
