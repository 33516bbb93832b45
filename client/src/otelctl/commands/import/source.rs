//! Says where records come from: the identity of their file, and the resource that its path implies.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use regex::Regex;

use super::options::Parsing;

/// The parts of a file's name that rotation and compression add: a date, and a final extension.
static DATE_OR_COMPRESSION: LazyLock<Regex> = LazyLock::new(|| {
    let pattern =
        r"(?x) [._-] (?: 19 | 20 ) \d\d -? [01]\d -? [0-3]\d (?: [._T-] \d+ )* | (?: \.gz | \.zst ) $";
    Regex::new(pattern).expect("the pattern is valid")
});

/// A name with the number of a rotation, or of a worker.
static NUMBERED: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"^(.*[A-Za-z])\.\d{1,3}$").expect("the pattern is valid"));

/// The paths under which the kubelet keeps and links the log of a container.
static POD_PATHS: LazyLock<[Regex; 2]> = LazyLock::new(|| {
    [
        r"/(?<namespace>[a-z0-9-]+)_(?<pod>[a-z0-9.-]+)_(?<uid>[0-9a-f][0-9a-f-]*)/(?<container>[a-z0-9-]+)/\d+\.log[^/]*$",
        r"/(?<pod>[a-z0-9.-]+)_(?<namespace>[a-z0-9-]+)_(?<container>[a-z0-9-]+)-[0-9a-f]{64}\.log[^/]*$",
    ]
    .map(|pattern| Regex::new(pattern).expect("the pattern is valid"))
});

/// Returns the path without links; `None` for a pipe.
fn regular_file(path: &Path) -> Option<PathBuf> {
    path.canonicalize().ok().filter(|file| path != Path::new("-") && file.is_file())
}

/// Returns the name under which an input is recognized in a later import: `--source`, or else the host and the path, without
/// the traces of rotation. A pipe has none.
pub(super) fn name(path: &Path, options: &Parsing) -> Option<String> {
    if options.source.is_some() {
        return options.source.clone();
    }
    let file = regular_file(path)?;
    let name = file.file_name()?.to_string_lossy();
    let name = DATE_OR_COMPRESSION.replace_all(&name, "");
    // `worker.1` and `worker.2` are different logs, unless rotation has left a `worker` beside them.
    let unnumbered = NUMBERED.captures(&name).map(|parts| file.with_file_name(&parts[1]));
    let unrotated = unnumbered.filter(|of| of.extension().is_some_and(|end| end == "log") || of.is_file());
    let unrotated = unrotated.unwrap_or_else(|| file.with_file_name(&*name));
    Some(format!("{}:{}", sysinfo::System::host_name().unwrap_or_default(), unrotated.display()))
}

/// Returns a name that no other input has.
pub(super) fn unique_name() -> String {
    format!("pipe:{:016x}", RandomState::new().hash_one(std::process::id()))
}

/// Returns the resource attributes of a file's records. The default service name survives rotation and compression.
pub(super) fn resource(path: &Path, options: &Parsing) -> BTreeMap<String, String> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let stem = name.split('.').find(|part| !["", "-"].contains(part)).unwrap_or("unknown_service");
    let mut attributes = BTreeMap::from([("service.name".to_owned(), stem.to_owned())]);
    let file = regular_file(path).unwrap_or_default();
    let file = file.to_string_lossy();
    if let Some(pod) = POD_PATHS.iter().find_map(|pattern| pattern.captures(&file)) {
        for (key, group) in [
            ("service.name", "container"),
            ("k8s.container.name", "container"),
            ("k8s.namespace.name", "namespace"),
            ("k8s.pod.name", "pod"),
            ("k8s.pod.uid", "uid"),
        ] {
            attributes.extend(pod.name(group).map(|value| (key.to_owned(), value.as_str().to_owned())));
        }
    }
    attributes.extend(options.attributes.iter().cloned());
    attributes.extend(options.service.clone().map(|service| ("service.name".to_owned(), service)));
    attributes
}
