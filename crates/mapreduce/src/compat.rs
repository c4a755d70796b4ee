//! Aliases that keep the paths of released versions working.

#[deprecated(note = "moved to `rpc::access`")]
pub mod access {
    pub use crate::rpc::access::*;
}

#[deprecated(note = "moved to `job::description`")]
pub mod description {
    pub use crate::job::description::*;
}

#[deprecated(note = "moved to `output::destination`")]
pub mod destination {
    pub use crate::output::destination::*;
}

#[deprecated(note = "moved to `text::generate`")]
pub mod generate {
    pub use crate::text::generate::*;
}

#[deprecated(note = "moved to `job::registry`")]
pub mod jobs {
    pub use crate::job::registry::*;
}

#[deprecated(note = "moved to `text::tokenizer`")]
pub mod letters {
    pub use crate::text::tokenizer::*;
}

#[deprecated(note = "moved to `output::names`")]
pub mod names {
    pub use crate::output::names::*;
}

#[deprecated(note = "moved to `storage::objects`")]
pub mod objects {
    #[deprecated(note = "renamed to `ObjectUrl`")]
    pub use crate::storage::objects::ObjectUrl as Place;
    pub use crate::storage::objects::*;
}

#[deprecated(note = "moved to `rpc::proto`")]
pub mod proto {
    pub use crate::rpc::proto::*;
}

#[deprecated(note = "moved to `output::results`")]
pub mod results {
    pub use crate::output::results::*;
}

#[deprecated(note = "moved to `job::spec`")]
pub mod spec {
    pub use crate::job::spec::*;
}

#[deprecated(note = "moved to `storage::store`")]
pub mod store {
    #[deprecated(note = "renamed to `ViewKeepAlive`")]
    pub use crate::storage::store::ViewKeepAlive as KeptViews;
    #[deprecated(note = "renamed to `keep_views_alive`")]
    pub use crate::storage::store::keep_views_alive as keep;
    #[deprecated(note = "renamed to `set_access_provider`")]
    pub use crate::storage::store::set_access_provider as reach_by;
    pub use crate::storage::store::*;
}

/// Renamed items of public modules. Each module re-exports its own.
pub(crate) mod renamed {
    pub mod api {
        #[deprecated(note = "renamed to `Accumulator`")]
        pub use crate::api::Accumulator as Held;
    }

    pub mod error {
        #[deprecated(note = "renamed to `RecordLocation`")]
        pub use crate::error::RecordLocation as RecordPlace;
    }

    pub mod input {
        #[deprecated(note = "renamed to `enable_legacy_text`")]
        pub use crate::input::enable_legacy_text as read_old_text;
    }

    pub mod shuffle {
        #[deprecated(note = "renamed to `ShuffleTotals`")]
        pub use crate::shuffle::ShuffleTotals as Section;
    }

    pub mod streaming {
        #[deprecated(note = "renamed to `COUNTER_GROUP`")]
        pub use crate::streaming::COUNTER_GROUP as OURS;
        #[deprecated(note = "renamed to `UNSPLIT_LINES_COUNTER`")]
        pub use crate::streaming::UNSPLIT_LINES_COUNTER as UNCUT;
    }

    pub mod table {
        #[deprecated(note = "renamed to `DecimalMark`")]
        pub use crate::table::DecimalMark as Mark;
        #[deprecated(note = "renamed to `Query`")]
        pub use crate::table::Query as Question;
        #[deprecated(note = "renamed to `QueryJob`")]
        pub use crate::table::QueryJob as Answer;
        #[deprecated(note = "renamed to `TableOptions`")]
        pub use crate::table::TableOptions as Hints;
        #[deprecated(note = "renamed to `align_to_rows`")]
        pub use crate::table::align_to_rows as keep_rows;
    }

    pub mod task {
        #[deprecated(note = "renamed to `MapStats`")]
        pub use crate::task::MapStats as MapFigures;
        #[deprecated(note = "renamed to `NoMonitor`")]
        pub use crate::task::NoMonitor as Unwatched;
        #[deprecated(note = "renamed to `ReduceStats`")]
        pub use crate::task::ReduceStats as ReduceFigures;
        #[deprecated(note = "renamed to `create_dir_synced`")]
        pub use crate::task::create_dir_synced as make_folder;
    }
}

/// Renamed methods.
mod methods {
    use std::io;
    use std::path::Path;

    use crate::client::{Client, ClientError};
    use crate::input::{Codec, InputError, InputFile, MapTask};
    use crate::job::description::Description;
    use crate::output::destination::Destination;
    use crate::output::names::Names;
    use crate::rpc::access::Security;
    use crate::storage::objects::ObjectUrl;
    use crate::streaming::ShippedFile;
    use crate::table::{TableOptions, Tables};

    impl Client {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `with_security`")]
        pub fn with(url: &str, security: &Security) -> Result<Self, ClientError> {
            Self::with_security(url, security)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `job_status`")]
        pub async fn status_of(&self, job: u64) -> Result<String, ClientError> {
            self.job_status(job).await
        }
    }

    impl Codec {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `from_extension`")]
        pub fn of(name: &[u8]) -> Codec {
            Self::from_extension(name)
        }
    }

    impl Description {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `prepare`")]
        pub fn fenced(&self) -> std::io::Result<Self> {
            self.prepare()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `with_names`")]
        pub fn named(self, names: Names) -> Self {
            self.with_names(names)
        }
    }

    impl Destination {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `parse`")]
        pub fn of(output: &Path) -> io::Result<Self> {
            Self::parse(output)
        }
    }

    impl Names {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `file_name`")]
        pub fn of(self, number: u32) -> String {
            self.file_name(number)
        }
    }

    impl ObjectUrl {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `parse`")]
        pub fn of(url: &[u8]) -> io::Result<Self> {
            Self::parse(url)
        }
    }

    impl ShippedFile {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `is_run_by`")]
        pub fn is_meant_by(&self, word: &str) -> bool {
            self.is_run_by(word)
        }
    }

    impl Tables {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `detect`")]
        pub fn of(
            columns: Option<&[String]>,
            hints: &TableOptions,
            files: &[InputFile],
            tasks: &mut [MapTask],
        ) -> Result<Tables, InputError> {
            Self::detect(columns, hints, files, tasks)
        }
    }
}
