//! The import epoch with which a live import fences its `Batch` and `Transaction` requests.

use tonic::Request;

const IMPORT_EPOCH: &str = "kontiki-import-epoch";

/// Returns the request with `epoch`, if any, in its metadata.
pub fn with_import_epoch<T>(mut request: Request<T>, epoch: Option<u64>) -> Request<T> {
    if let Some(epoch) = epoch {
        request.metadata_mut().insert(IMPORT_EPOCH, epoch.into());
    }
    request
}

/// Returns a request's import epoch, if it has one. A malformed one yields 0, which is always fenced.
pub fn import_epoch_of<T>(request: &Request<T>) -> Option<u64> {
    let text = request.metadata().get(IMPORT_EPOCH)?.to_str();
    Some(text.ok().and_then(|text| text.parse().ok()).unwrap_or(0))
}
