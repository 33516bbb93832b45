//! Serves the web console's bundle, `node/console/dist`, from the binary (`docs/design/tools.md`).
//!
//! The files contain no data and need no credentials. The console calls the public APIs with the user's token.

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::{LazyLock, OnceLock};

use axum::Router;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use flate2::Compression;
use flate2::read::GzEncoder;
use http::{HeaderMap, HeaderName, StatusCode, Uri, header};
use rust_embed::{Embed, EmbeddedFile};

const ROOT: &str = "/ui/";

/// The paths that lead to the console. Prometheus and Jaeger have their web interface at their root, and clients request
/// it to check the connection.
const REDIRECTED: [&str; 6] = ["/", "/ui", "/prometheus", "/prometheus/", "/jaeger", "/jaeger/"];

/// The console's development server sends the same policy.
const CONTENT_SECURITY_POLICY: &str = include_str!("../console/csp.txt").trim_ascii();

#[derive(Embed)]
#[folder = "console/dist"]
struct Bundle;

struct Asset {
    file: EmbeddedFile,
    content_type: &'static str,
    /// Weak, because both encodings share it.
    etag: String,
    gzip: OnceLock<Vec<u8>>,
}

/// The files by their path below [`ROOT`].
static ASSETS: LazyLock<BTreeMap<String, Asset>> = LazyLock::new(|| {
    let assets = Bundle::iter().filter_map(|path| {
        let file = Bundle::get(&path)?;
        let etag = format!("W/\"{}\"", hex::encode(&file.metadata.sha256_hash()[..12]));
        Some((
            path.to_string(),
            Asset { file, content_type: content_type(&path), etag, gzip: OnceLock::new() },
        ))
    });
    assets.collect()
});

/// Returns the routes of the console, and the redirects to it.
pub(crate) fn router() -> Router {
    let redirect = get(async || Redirect::temporary(ROOT));
    let files = Router::new().route(ROOT, get(serve)).route("/ui/{*path}", get(serve));
    REDIRECTED.into_iter().fold(files, |router, path| router.route(path, redirect.clone()))
}

async fn serve(uri: Uri, request: HeaderMap) -> Response {
    let path = uri.path().strip_prefix(ROOT).unwrap_or_default();
    // Every view has its own URL, which the page resolves.
    let page = || ASSETS.get("index.html").filter(|_| !path.starts_with("assets/"));
    let Some(asset) = ASSETS.get(path).or_else(page) else {
        return (StatusCode::NOT_FOUND, "this version of the console has no such file; reload the page\n")
            .into_response();
    };
    let headers = [
        (header::CONTENT_TYPE, asset.content_type),
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // URLs contain queries.
        (header::REFERRER_POLICY, "same-origin"),
        // File names are the same in every version, so browsers must revalidate.
        (header::CACHE_CONTROL, "no-cache"),
        (header::ETAG, &asset.etag),
        (header::VARY, "accept-encoding"),
    ];
    if lists(&request, header::IF_NONE_MATCH, &asset.etag) {
        (StatusCode::NOT_MODIFIED, headers).into_response()
    } else if lists(&request, header::ACCEPT_ENCODING, "gzip") {
        let body = asset.gzip.get_or_init(|| compress(&asset.file.data)).as_slice();
        (headers, [(header::CONTENT_ENCODING, "gzip")], body).into_response()
    } else {
        (headers, &*asset.file.data).into_response()
    }
}

/// Returns whether a comma-separated header has `item`, without parameters.
fn lists(headers: &HeaderMap, name: HeaderName, item: &str) -> bool {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|listed| listed.trim() == item)
}

fn content_type(path: &str) -> &'static str {
    match path.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        Some("txt") => "text/plain; charset=utf-8",
        _ => "application/octet-stream",
    }
}

fn compress(data: &[u8]) -> Vec<u8> {
    let mut gzip = Vec::new();
    GzEncoder::new(data, Compression::default()).read_to_end(&mut gzip).expect("reading a slice cannot fail");
    gzip
}

#[cfg(test)]
mod tests {
    use axum::body::{Body, to_bytes};
    use flate2::read::GzDecoder;
    use tower::ServiceExt;

    use super::*;

    async fn fetch(path: &str, headers: &[(&str, &str)]) -> (u16, HeaderMap, Vec<u8>) {
        let request = headers
            .iter()
            .fold(http::Request::get(path), |request, (name, value)| request.header(*name, *value));
        let (head, body) = router().oneshot(request.body(Body::empty()).unwrap()).await.unwrap().into_parts();
        (head.status.as_u16(), head.headers, to_bytes(body, usize::MAX).await.unwrap().to_vec())
    }

    #[tokio::test]
    async fn roots_of_the_apis_redirect_to_the_console() {
        for path in ["/", "/prometheus/", "/jaeger"] {
            assert_eq!(fetch(path, &[]).await.1["location"], "/ui/", "{path}");
        }
    }

    #[tokio::test]
    async fn index_fallback_covers_views_but_not_assets() {
        for path in ["/ui/", "/ui/traces/4bf92f35?span=1", "/ui/services/checkout.js"] {
            let (status, headers, body) = fetch(path, &[]).await;
            assert_eq!((status, &body[..]), (200, &*ASSETS["index.html"].file.data), "{path}");
            assert!(headers["content-security-policy"].to_str().unwrap().contains("default-src 'none'"));
        }
        assert_eq!(fetch("/ui/assets/absent.js", &[]).await.0, 404);
    }

    #[tokio::test]
    async fn every_file_has_a_type_and_is_compressed_and_revalidated() {
        for name in ASSETS.keys() {
            let path = format!("{ROOT}{name}");
            let (_, headers, gzip) = fetch(&path, &[("accept-encoding", "br, gzip")]).await;
            assert_ne!(headers["content-type"], "application/octet-stream", "{name}");
            let mut plain = Vec::new();
            GzDecoder::new(&gzip[..]).read_to_end(&mut plain).unwrap();
            assert!(plain == fetch(&path, &[("accept-encoding", "gzip;q=0")]).await.2, "{name}");
            assert_eq!(fetch(&path, &[("if-none-match", headers["etag"].to_str().unwrap())]).await.0, 304);
            assert_eq!(fetch(&path, &[("if-none-match", "W/\"older\"")]).await.0, 200);
        }
    }
}
