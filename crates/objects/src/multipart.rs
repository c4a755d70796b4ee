//! Multipart uploads, and the resolution of an ambiguous completion.
//!
//! If a completion succeeds but its response is lost, the retry fails with an unknown upload. So
//! each upload stores a random id in its object's metadata, and a failed completion counts as a
//! success only if the object has that id. Neither the length nor the ETag can prove it: an older
//! object may have the same length, and the ETag's form depends on the service and its encryption.

use std::borrow::Cow;
use std::io;
use std::sync::Arc;

use object_store::path::Path;
use object_store::{Attribute, AttributeValue, Attributes, GetOptions, MultipartUpload};

use super::{Store, block_on};
use crate::runtime::{spawn_on, storage_runtime};

/// The metadata key of an upload's id, which S3 calls `x-amz-meta-kontiki-upload`.
const UPLOAD_ID: Attribute = Attribute::Metadata(Cow::Borrowed("kontiki-upload"));

/// An unfinished multipart upload. Dropping it aborts the upload in the background.
pub(crate) struct PendingMultipart {
    /// The upload, until it is completed or aborted.
    upload: Option<Box<dyn MultipartUpload>>,
    store: Store,
    path: Path,
    id: AttributeValue,
}

impl PendingMultipart {
    pub(super) fn start(store: &Store, path: &Path) -> io::Result<Self> {
        let id = AttributeValue::from(format!("{:016x}", kontiki_platform::random_u64()?));
        let attributes = Attributes::from_iter([(UPLOAD_ID, id.clone())]);
        let upload = block_on(store.put_multipart_opts(path, attributes.into()))?;
        Ok(Self { upload: Some(upload), store: Arc::clone(store), path: path.clone(), id })
    }

    pub(super) fn put_part(&mut self, part: Vec<u8>) -> io::Result<()> {
        self.upload.as_mut().map_or(Ok(()), |upload| block_on(upload.put_part(part.into())))
    }

    /// Completes the upload. Fails unless the object is known to have been written.
    pub(super) fn finish(&mut self) -> io::Result<()> {
        let Some(upload) = &mut self.upload else { return Ok(()) };
        if let Err(error) = block_on(upload.complete())
            && !self.is_stored()
        {
            return Err(error);
        }
        self.upload = None;
        Ok(())
    }

    /// Returns whether the current object comes from this upload.
    fn is_stored(&self) -> bool {
        let head = GetOptions { head: true, ..GetOptions::default() };
        block_on(self.store.get_opts(&self.path, head))
            .is_ok_and(|object| object.attributes.get(&UPLOAD_ID) == Some(&self.id))
    }

    /// Aborts the upload unless it is complete, and waits for the store's response.
    pub(super) fn abort(&mut self) {
        if let Some(mut upload) = self.upload.take() {
            let _ = block_on(upload.abort());
        }
    }
}

impl Drop for PendingMultipart {
    fn drop(&mut self) {
        if let (Some(mut upload), Ok(runtime)) = (self.upload.take(), storage_runtime()) {
            // Best effort: leftover parts are invisible, and lifecycle rules can remove them.
            spawn_on(runtime, async move {
                let _ = upload.abort().await;
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use object_store::memory::InMemory;
    use object_store::{ObjectStoreExt, PutPayload, PutResult, UploadPart};

    use super::*;

    /// An upload whose completion returns an error, whether or not it takes effect.
    #[derive(Debug)]
    struct FailingCompletion {
        upload: Box<dyn MultipartUpload>,
        takes_effect: bool,
    }

    #[async_trait::async_trait]
    impl MultipartUpload for FailingCompletion {
        fn put_part(&mut self, data: PutPayload) -> UploadPart {
            self.upload.put_part(data)
        }

        async fn complete(&mut self) -> object_store::Result<PutResult> {
            if self.takes_effect {
                self.upload.complete().await?;
            }
            Err(object_store::Error::Generic { store: "test", source: "no response".into() })
        }

        async fn abort(&mut self) -> object_store::Result<()> {
            self.upload.abort().await
        }
    }

    #[test]
    fn failed_completion_succeeds_only_if_it_wrote_the_object() {
        let (store, path): (Store, _) = (Arc::new(InMemory::new()), Path::from("object"));
        let upload = |text: &str, takes_effect| {
            let mut pending = PendingMultipart::start(&store, &path).expect("started");
            let upload = pending.upload.take().expect("unfinished");
            pending.upload = Some(Box::new(FailingCompletion { upload, takes_effect }));
            pending.put_part(text.into()).expect("uploaded");
            pending.finish()
        };
        let stored = || block_on(async { store.get(&path).await?.bytes().await }).expect("read");
        upload("one", false).expect_err("there is no object");
        block_on(store.put(&path, "old".into())).expect("written");
        upload("two", false).expect_err("the object has no id");
        assert_eq!(stored(), "old");
        upload("new", true).expect("only the response was lost");
        upload("six", false).expect_err("the object has another id");
        assert_eq!(stored(), "new");
    }
}
