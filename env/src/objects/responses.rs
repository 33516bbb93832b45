//! Interprets the responses of object stores, for nodes and for backups.

use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt};

/// The error codes with which S3 and Azure refuse to read an archived object. They still list it.
const ARCHIVE_CODES: [&str; 3] = ["InvalidObjectState", "BlobArchived", "BlobBeingRehydrated"];

/// Returns the innermost cause of `error` on one line, with an XML response body reduced to its error code. The outer
/// errors only add the request URL and timings, which differ between replicas.
pub(super) fn root_cause(mut error: &dyn std::error::Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    let text = error.to_string();
    let summary = text.split(['<', '\n']).next().unwrap_or_default().trim_end_matches([':', ' ']);
    match text.split_once("<Code>").and_then(|(_, rest)| rest.split_once("</Code>")) {
        Some((code, _)) => format!("{summary} ({code})"),
        None => summary.to_owned(),
    }
}

/// Returns whether a read failed because a lifecycle rule has moved the object to an archive.
pub fn is_archived(error: &Error) -> bool {
    let cause = root_cause(error);
    ARCHIVE_CODES.iter().any(|code| cause.ends_with(&format!("({code})")))
}

/// Deletes an object, and confirms that it is gone: a server can answer 404 for the call instead of the object. Deleting a
/// missing object succeeds.
///
/// # Errors
/// Fails if a request fails, or the object still exists.
pub async fn delete_object(store: &dyn ObjectStore, path: &Path) -> Result<(), Error> {
    match store.delete(path).await {
        Ok(()) | Err(Error::NotFound { .. }) => {}
        Err(error) => return Err(error),
    }
    match store.head(path).await {
        Err(Error::NotFound { .. }) => Ok(()),
        Err(error) => Err(error),
        Ok(_) => Err(Error::Generic {
            store: "bucket",
            source: "the object still exists after its deletion".into(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_xml_error_body_is_reduced_to_its_code() {
        let response = "403 Forbidden: <?xml version=\"1.0\"?>\n<Error><Code>AccessDenied</Code></Error>";
        let error = Error::Generic { store: "S3", source: response.into() };
        assert_eq!(root_cause(&error), "403 Forbidden (AccessDenied)");
        assert_eq!(root_cause(&std::io::Error::other("connection refused")), "connection refused");
    }
}
