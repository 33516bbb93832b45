//! Verifies and writes the golden files. A version has the file `limits`, and for each example the files `NAME` and
//! `NAME.reply`.

#![allow(clippy::disallowed_methods, reason = "reads files of the repository")]

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use oteld_query::{LeafReply, LeafRequest, Limits};

use crate::examples;
use crate::fixture::Fixture;
use crate::value::Value;
use crate::variants::variants;

/// The version of the previous release.
const OLDEST_VERSION: usize = 2;
/// An example in that version of a request that its fronts never send.
const UNSENT: &str = "traceql-dependencies";

const LIMITS: &str = "limits";
const REPLY_EXTENSION: &str = "reply";

fn directory(version: usize) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(version.to_string())
}

/// Returns the directory of each version, oldest first.
fn versions() -> Vec<PathBuf> {
    let versions: Vec<PathBuf> = (OLDEST_VERSION..).map(directory).take_while(|path| path.is_dir()).collect();
    assert!(!versions.is_empty());
    versions
}

fn files(version: &Path) -> BTreeSet<PathBuf> {
    let all = fs::read_dir(version).unwrap().map(|entry| entry.unwrap().path());
    all.filter(|file| file.file_stem().unwrap() != UNSENT).collect()
}

fn is_reply(file: &Path) -> bool {
    file.extension().is_some_and(|extension| extension == REPLY_EXTENSION)
}

fn is_request(file: &Path) -> bool {
    !is_reply(file) && !file.ends_with(LIMITS)
}

/// Returns the variants of `LeafRequest` that none of the encoded messages has. `LeafReply` has the same variants.
fn missing_variants(messages: impl Iterator<Item = Vec<u8>>) -> Vec<&'static str> {
    let values: Vec<Value> = messages.map(|bytes| Value::decode(&bytes)).collect();
    let present: BTreeSet<&str> = values.iter().map(|value| value.variant().unwrap()).collect();
    variants::<LeafRequest>().iter().copied().filter(|name| !present.contains(name)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_variant_has_an_example() {
    let examples = examples::all(&Fixture::new().await);
    let missing = missing_variants(examples.iter().map(|(_, request)| request.encode().unwrap()));
    assert!(missing.is_empty(), "add examples of {missing:?}");
}

#[test]
fn newest_version_has_every_request_and_reply() {
    let files = files(&versions().pop().unwrap());
    let missing = |is_selected: fn(&Path) -> bool| {
        missing_variants(files.iter().filter(|file| is_selected(file)).map(|file| fs::read(file).unwrap()))
    };
    let requests = missing(is_request);
    let replies = missing(is_reply);
    assert!(
        requests.is_empty() && replies.is_empty(),
        "no golden files for the requests {requests:?} and the replies {replies:?}; main.rs describes how to add them"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_of_every_version_are_answered() {
    let fixture = Fixture::new().await;
    for version in versions() {
        let limits: Limits = rmp_serde::from_slice(&fs::read(version.join(LIMITS)).unwrap()).unwrap();
        for file in files(&version).iter().filter(|file| is_request(file)) {
            let name = file.display();
            let request = LeafRequest::decode(&fs::read(file).unwrap());
            let request = request.unwrap_or_else(|error| panic!("{name}: {error}"));
            fixture.execute(&request, &limits).unwrap_or_else(|error| panic!("{name}: {error:?}"));
        }
    }
}

/// Decodes the content of a golden file, and encodes it again.
fn reencode(file: &Path, bytes: &[u8]) -> Result<Vec<u8>, rmp_serde::decode::Error> {
    let encoded = if is_request(file) {
        LeafRequest::decode(bytes)?.encode()
    } else if is_reply(file) {
        LeafReply::decode(bytes)?.encode()
    } else {
        rmp_serde::to_vec_named(&rmp_serde::from_slice::<Limits>(bytes)?)
    };
    Ok(encoded.unwrap())
}

/// Successful decoding is not sufficient: if a field with a default is renamed, the decoder silently drops its value.
#[test]
fn files_of_every_version_decode_without_loss() {
    let mut failures = Vec::new();
    for file in versions().iter().flat_map(|version| files(version)) {
        let old = fs::read(&file).unwrap();
        let failure = match reencode(&file, &old) {
            Ok(new) => Value::decode(&old).loss_in(&Value::decode(&new)),
            Err(error) => Some(error.to_string()),
        };
        failures.extend(failure.map(|failure| format!("{}: {failure}", file.display())));
    }
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes the files of a new version"]
async fn write_the_next_version() {
    let fixture = Fixture::new().await;
    let limits = Limits::default();
    let mut files = vec![(LIMITS.to_owned(), rmp_serde::to_vec_named(&limits).unwrap())];
    for (name, request) in examples::all(&fixture) {
        assert!(files.iter().all(|(other, _)| other != name), "two examples have the name {name}");
        let reply = fixture.execute(&request, &limits).unwrap_or_else(|error| panic!("{name}: {error:?}"));
        files.push((name.to_owned(), request.encode().unwrap()));
        files.push((format!("{name}.{REPLY_EXTENSION}"), reply.encode().unwrap()));
    }
    let version = directory(OLDEST_VERSION + versions().len());
    fs::create_dir(&version).unwrap();
    for (name, bytes) in files {
        fs::write(version.join(name), bytes).unwrap();
    }
}
