//! Parses object store URLs and creates clients for them.

#![allow(clippy::disallowed_methods, reason = "this module wraps object stores")]

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::local::LocalFileSystem;
use object_store::prefix::PrefixStore;
use object_store::{ClientOptions, Error, ObjectStore, RetryConfig};
use thiserror::Error;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// How long a directory may take to show whether it is mounted.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(20);

/// The time limits of a client. Variables such as `AWS_TIMEOUT` take precedence.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    pub connect: Duration,
    /// The limit for sending a request and receiving its status, and for each pause in its response.
    pub response: Duration,
    /// A failed request is repeated for so long.
    pub retry: Duration,
}

/// A parsed object store URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StoreLocation<'a> {
    Directory(&'a str),
    /// An S3 bucket and a key prefix within it.
    S3(&'a str, &'a str),
    Google(&'a str, &'a str),
    Azure(&'a str, &'a str),
}

/// An invalid object store URL.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum UrlError {
    #[error("an object store URL must not contain `@` or `?`; pass credentials in the environment")]
    Credentials,
    #[error(
        "`{url}` is not a valid object store URL: expected one of s3://bucket/folder, gs://bucket/folder, \
         az://container/folder, file:///directory"
    )]
    Unsupported { url: String },
}

fn find(url: &str) -> Option<StoreLocation<'_>> {
    let (scheme, place) = url.split_once("://")?;
    let (bucket, folder) = place.split_once('/').unwrap_or((place, ""));
    match scheme {
        "file" if bucket.is_empty() && !folder.trim_start_matches('/').is_empty() => {
            Some(StoreLocation::Directory(place))
        }
        _ if bucket.is_empty() => None,
        "s3" => Some(StoreLocation::S3(bucket, folder)),
        "gs" => Some(StoreLocation::Google(bucket, folder)),
        "az" => Some(StoreLocation::Azure(bucket, folder)),
        _ => None,
    }
}

/// Validates an object store URL: `s3://bucket/folder`, `gs://bucket/folder`, `az://container/folder` or
/// `file:///directory`.
///
/// # Errors
/// Fails if the URL has another form, or may contain credentials.
pub fn check_url(url: &str) -> Result<(), UrlError> {
    parse(url).map(drop)
}

/// Parses an object store URL; see [`check_url`] for the supported forms.
pub(super) fn parse(url: &str) -> Result<StoreLocation<'_>, UrlError> {
    // Errors and logs quote the URL.
    if !url.starts_with("file://") && url.contains(['@', '?']) {
        return Err(UrlError::Credentials);
    }
    find(url).ok_or_else(|| UrlError::Unsupported { url: url.to_owned() })
}

/// A marker file in the root of a `file://` object store, used to detect a missing mount. Objects written to
/// an empty mount point would be hidden once the file system is mounted again.
#[derive(Clone, Debug)]
pub(super) struct MountMarker(PathBuf);

impl MountMarker {
    const NAME: &str = ".oteld-history";
    const KNOWN: &str = "marked-url";

    /// Creates the marker file that shows that a `file://` object store is mounted.
    ///
    /// Each node does this only once, and records that in its local directory `own_dir`. Otherwise,
    /// restarting while the file system is unmounted would put a marker in the empty mount point.
    ///
    /// # Errors
    /// If the directory cannot be created.
    pub(super) fn put(named: StoreLocation<'_>, own_dir: &Path) -> io::Result<Option<MountMarker>> {
        let StoreLocation::Directory(dir) = named else { return Ok(None) };
        let url = format!("file://{dir}");
        let mark = Path::new(dir).join(MountMarker::NAME);
        let known = own_dir.join(MountMarker::KNOWN);
        if std::fs::read_to_string(&known).is_ok_and(|marked| marked == url) {
            return Ok(Some(MountMarker(mark)));
        }
        std::fs::create_dir_all(dir)?;
        let text = "Objects of oteld are in this directory. Leave this file here.\n";
        let marked = if mark.exists() { Ok(()) } else { std::fs::write(&mark, text) };
        if let Err(error) = marked.and_then(|()| std::fs::write(&known, &url)) {
            // Not fatal: cold data can still be read from the directory.
            tracing::warn!(%error, dir, "cannot write the object store marker; a missing mount will not be detected");
            return Ok(None);
        }
        Ok(Some(MountMarker(mark)))
    }

    /// Distinguishes a missing object from an unmounted file system. Returns `not_found` unchanged if the
    /// mount marker file exists, and a mount error otherwise.
    pub(super) async fn explain(self, not_found: io::Error) -> io::Error {
        // Check on a blocking thread, since a hung file system blocks the caller.
        match timeout(MOUNT_TIMEOUT, spawn_blocking(move || self.check())).await {
            Ok(Ok(Ok(()))) => not_found,
            Ok(Ok(Err(gone))) => gone,
            Ok(Err(_)) | Err(_) => io::Error::other("timed out accessing the object store directory"),
        }
    }

    /// Checks that the store's file system is mounted.
    ///
    /// # Errors
    /// If the marker file is missing.
    pub(super) fn check(&self) -> io::Result<()> {
        let what = || {
            format!(
                "marker file {} is missing: is the file system mounted? If it is, create the file",
                self.0.display()
            )
        };
        if self.0.exists() { Ok(()) } else { Err(io::Error::other(what())) }
    }
}

/// Creates a client for a URL that [`check_url`] accepts. Credentials, region, account and endpoint come from the standard
/// AWS, Google or Azure environment variables, or from the instance role.
///
/// # Errors
/// Fails if the URL or a variable is malformed, or a directory does not exist.
pub fn connect(url: &str, timeouts: Timeouts) -> Result<Arc<dyn ObjectStore>, Error> {
    let retry = RetryConfig { retry_timeout: timeouts.retry, ..RetryConfig::default() };
    // Objects are deleted one at a time, and compatible servers often lack the call that deletes several.
    match parse(url).map_err(|error| Error::Generic { store: "URL", source: error.into() })? {
        StoreLocation::Directory(dir) => {
            Ok(Arc::new(LocalFileSystem::new_with_prefix(dir)?.with_fsync(true)))
        }
        StoreLocation::S3(bucket, folder) => {
            let mut store = AmazonS3Builder::from_env().with_bucket_name(bucket).with_retry(retry);
            let endpoint = store.get_config_value(&AmazonS3ConfigKey::S3Endpoint);
            let endpoint = endpoint.or_else(|| store.get_config_value(&AmazonS3ConfigKey::Endpoint));
            // A bucket with Object Lock rejects uploads without a checksum. Compatible servers may reject those with one.
            if endpoint.is_none() && store.get_config_value(&AmazonS3ConfigKey::Checksum).is_none() {
                store = store.with_checksum_algorithm(Checksum::SHA256);
            }
            let options = client_options("AWS_", endpoint, timeouts);
            Ok(in_folder(store.with_disable_bulk_delete(true).with_client_options(options).build()?, folder))
        }
        StoreLocation::Google(bucket, folder) => {
            let store = GoogleCloudStorageBuilder::from_env().with_bucket_name(bucket).with_retry(retry);
            let options =
                client_options("GOOGLE_", store.get_config_value(&GoogleConfigKey::BaseUrl), timeouts);
            Ok(in_folder(store.with_disable_bulk_delete(true).with_client_options(options).build()?, folder))
        }
        StoreLocation::Azure(container, folder) => {
            let store = MicrosoftAzureBuilder::from_env().with_container_name(container).with_retry(retry);
            let options =
                client_options("AZURE_", store.get_config_value(&AzureConfigKey::Endpoint), timeouts);
            Ok(in_folder(store.with_client_options(options).build()?, folder))
        }
    }
}

fn in_folder(store: impl ObjectStore, folder: &str) -> Arc<dyn ObjectStore> {
    Arc::new(PrefixStore::new(store, folder))
}

/// Returns the HTTP client options for an object store whose variables start with `prefix`.
fn client_options(prefix: &str, endpoint: Option<String>, timeouts: Timeouts) -> ClientOptions {
    let mut options = ClientOptions::new()
        .with_allow_http(true)
        // Skip system certificates for plain HTTP: loading them fails in minimal containers that have none.
        .with_no_system_certificates(endpoint.is_some_and(|url| url.starts_with("http://")))
        .with_connect_timeout(timeouts.connect)
        // A limit on the whole request would also be a limit on the size of a download.
        .with_timeout_disabled()
        .with_read_timeout(timeouts.response);
    for (name, value) in std::env::vars_os() {
        let key = name.to_str().and_then(|name| name.strip_prefix(prefix)?.to_ascii_lowercase().parse().ok());
        if let Some((key, value)) = key.zip(value.to_str()) {
            options = options.with_config(key, value);
        }
    }
    options
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_names_a_bucket_or_a_directory() {
        assert_eq!(parse("s3://bucket"), Ok(StoreLocation::S3("bucket", "")));
        assert_eq!(parse("gs://bucket/some/folder"), Ok(StoreLocation::Google("bucket", "some/folder")));
        assert_eq!(parse("az://container/folder"), Ok(StoreLocation::Azure("container", "folder")));
        assert_eq!(parse("file:///mnt/history"), Ok(StoreLocation::Directory("/mnt/history")));
        for url in ["", "bucket", "s3://", "s3:///folder", "file://relative", "file:///", "https://bucket"] {
            assert!(check_url(url).is_err(), "{url}");
        }
    }
}
