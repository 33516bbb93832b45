//! Lists and reads the files of the repository.

use std::fs;
use std::path::{Path, PathBuf};

/// This crate, whose sources quote what they forbid.
pub(crate) const TIDY: &str = ".ci/tidy";

/// The crate that depends on everything, to unify features.
pub(crate) const WORKSPACE_HACK: &str = ".cargo/workspace-hack";

pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)
        .expect("the crate is two levels below the root")
        .to_owned()
}

pub(crate) fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()))
}

pub(crate) fn members() -> Vec<String> {
    let manifest = read(&root().join("Cargo.toml"));
    let (_, rest) = manifest.split_once("\nmembers = [").expect("a workspace has members");
    let (list, _) = rest.split_once(']').expect("the list ends");
    list.split('"').skip(1).step_by(2).map(str::to_owned).collect()
}

/// Every file with this extension below the folders, relative to the root, sorted.
pub(crate) fn files_below(folders: &[String], extension: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut folders: Vec<PathBuf> = folders.iter().map(|folder| root().join(folder)).collect();
    while let Some(folder) = folders.pop() {
        for entry in
            fs::read_dir(&folder).expect("a folder of the workspace").map(|entry| entry.expect("an entry"))
        {
            let path = entry.path();
            if path.is_dir() && entry.file_name() != "target" && entry.file_name() != "node_modules" {
                folders.push(path);
            } else if path.extension().is_some_and(|found| found == extension) {
                files.push(path.strip_prefix(root()).expect("below the root").to_owned());
            }
        }
    }
    files.sort();
    // Crates nest, so a file can be below several folders.
    files.dedup();
    files
}

/// Every Rust file of the workspace and the fuzz targets, relative to the root, sorted.
pub(crate) fn rust_files() -> Vec<PathBuf> {
    let files = files_below(&members(), "rs");
    assert!(files.len() > 50, "the walk found {} files only", files.len());
    files
}

/// Lists the Markdown files in the root and under `docs/`, except the changelog, which may mention removed
/// files.
pub(crate) fn documents() -> Vec<PathBuf> {
    let beside = fs::read_dir(root()).expect("the root").map(|entry| entry.expect("an entry").file_name());
    let mut files: Vec<PathBuf> = beside.map(PathBuf::from).collect();
    files.retain(|file| {
        file.extension().is_some_and(|found| found == "md") && !file.ends_with("CHANGELOG.md")
    });
    files.extend(files_below(&["docs".to_owned()], "md"));
    files.sort();
    files
}
