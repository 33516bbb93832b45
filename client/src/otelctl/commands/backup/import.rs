//! Recovers tiered data from an object store alone, by writing the rows of its objects into a cluster.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use anyhow::bail;
use bytesize::ByteSize;
use oteld_api::admin::lifts::KnownLifts;
use oteld_api::admin::objects::ObjectState;
use oteld_client::Client;

use super::Problems;
use super::options::ImportArguments;
use super::target::Target;
use super::upload::{self, Upload};
use crate::options::GlobalOptions;
use crate::output::print;
use crate::time;

/// An object, with the parts of its name (`docs/format/objects.md`).
#[derive(Debug, PartialEq, Eq)]
struct BucketObject<'a> {
    name: &'a str,
    bytes: u64,
    cluster: &'a str,
    /// The signal and window start of a shared object. The name of a private object has neither.
    window: Option<(&'a str, u64)>,
    /// The name of the original upload, and the number of rows if this is a purged copy of it.
    root: &'a str,
    rows: Option<u64>,
}

impl<'a> BucketObject<'a> {
    /// Returns `None` if `name` is not the name of a segment.
    fn parse(name: &'a str, bytes: u64) -> Option<Self> {
        let (root, suffix) = name.split_once('.').filter(|_| name.ends_with(".seg"))?;
        let is_id = |text: &str| text.len() == 32 && u128::from_str_radix(text, 16).is_ok();
        let (cluster, window) = match root.split('/').collect::<Vec<_>>()[..] {
            [cluster, "shared", folder, _] if is_id(cluster) => {
                let (signal, window) = folder.split_once('-')?;
                (cluster, Some((signal, window.parse::<u64>().ok()?.checked_mul(time::WINDOW_NANOS)?)))
            }
            [cluster, replica, _] if is_id(cluster) && is_id(replica) => (cluster, None),
            _ => return None,
        };
        let rows = suffix.split_once('-').and_then(|(rows, _)| rows.parse().ok());
        Some(BucketObject { name, bytes, cluster, window, root, rows })
    }
}

pub(super) async fn import(global: &GlobalOptions, options: &ImportArguments) -> anyhow::Result<Problems> {
    let parameters = upload::parameters(global, &options.selection)?;
    let source = Target::open(&options.url, false)?;
    let client = global.connection.client(None)?;
    let own = client.backup_sources(&[]).await?;
    let listing = source.list("").await?;
    let objects = listing.iter().filter_map(|(name, bytes)| BucketObject::parse(name, *bytes));
    let mut objects = latest_copies(of_one_cluster(objects.collect(), options, &own.cluster_id)?);
    objects.retain(|object| {
        object.window.is_none_or(|(signal, start)| options.selection.includes(signal, start))
    });
    let selected = objects.len();
    let is_own = objects.first().is_some_and(|object| object.cluster == own.cluster_id);
    if is_own {
        let in_use = roots_in_use(&client).await?;
        objects.retain(|object| !in_use.contains(object.root));
    }
    let in_use = selected - objects.len();
    objects.sort_by_key(|object| Reverse(object.window.map(|(_, start)| start)));
    let uploads = objects.iter().map(|object| {
        let content = object.window.map(|(signal, start)| format!("{signal} {}", time::format_window(start)));
        let content = content.unwrap_or_else(|| "a replica's private object".to_owned());
        // The bucket does not record shard layouts, so only this cluster's are known.
        let start = object.window.map(|(_, start)| start).or((own.layouts.len() == 1).then_some(0));
        let mut parameters = match start.filter(|_| is_own) {
            Some(start) => parameters.clone().with_layout(&own, start),
            None => parameters.clone(),
        };
        // Unlike the files of a backup, objects can have rows in common. Stores merge those of different runs.
        parameters.run += object.name;
        // Nothing erases the private objects of a lost replica, so they can have the rows of lifted deletions.
        parameters.known_lifts = object.window.is_none().then(|| KnownLifts::default().to_string());
        Upload { name: object.name.to_owned(), bytes: object.bytes, content, parameters }
    });
    let uploads = uploads.collect::<Vec<_>>();
    let mut problems = Problems::new();
    let totals = upload::upload_all(&client, &source, &uploads, &mut problems).await?;
    print(global.output, &totals, || {
        let mut text = format!("imported {totals} from {} objects", uploads.len());
        // Replicas whose rows differed each uploaded an object.
        let windows: BTreeSet<_> = objects.iter().filter_map(|object| object.window).collect();
        if windows.len() < objects.len() {
            text += "; a row that is in several objects counts for each, but queries return it once";
        }
        if in_use > 0 {
            text += &format!("; skipped {in_use} objects that this cluster already reads");
        }
        text
    });
    if problems.is_empty() && in_use == 0 {
        problems.extend(totals.reason_if_empty());
    }
    Ok(problems)
}

/// Returns the objects of the requested cluster, or else of the only one.
fn of_one_cluster<'a>(
    objects: Vec<BucketObject<'a>>,
    options: &ImportArguments,
    own_cluster: &str,
) -> anyhow::Result<Vec<BucketObject<'a>>> {
    let mut clusters: BTreeMap<&str, Vec<BucketObject<'a>>> = BTreeMap::new();
    objects.into_iter().for_each(|object| clusters.entry(object.cluster).or_default().push(object));
    let only = clusters.keys().next().copied().filter(|_| clusters.len() == 1);
    if let Some(objects) = options.cluster.as_deref().or(only).and_then(|id| clusters.remove(id)) {
        return Ok(objects);
    }
    let line = |(id, objects): (&&str, &Vec<BucketObject<'_>>)| {
        let bytes = ByteSize(objects.iter().map(|object| object.bytes).sum());
        let own = *id == own_cluster;
        format!("\n  {id}  {bytes} in {} objects{}", objects.len(), if own { " (this cluster)" } else { "" })
    };
    if clusters.is_empty() {
        bail!(
            "no cluster's folder is directly below {}; pass exactly the lost cluster's `object_store.url`",
            options.url
        );
    }
    bail!(
        "pass --cluster with one of the clusters in {}:{}",
        options.url,
        clusters.iter().map(line).collect::<String>()
    )
}

/// Omits the objects that have a purged copy, so that expired and deleted rows do not return.
fn latest_copies(mut objects: Vec<BucketObject<'_>>) -> Vec<BucketObject<'_>> {
    objects.sort_by_key(|object| (object.root, object.rows.unwrap_or(u64::MAX)));
    objects.dedup_by_key(|object| object.root);
    objects
}

/// Returns the roots of the intact objects that the cluster references.
async fn roots_in_use(client: &Client) -> anyhow::Result<BTreeSet<String>> {
    let objects = client.object_inventory().await?.objects;
    let intact =
        objects.iter().filter(|object| object.nodes.values().all(|state| *state == ObjectState::Intact));
    Ok(intact
        .filter_map(|object| Some(BucketObject::parse(&object.name, object.bytes)?.root.to_owned()))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn import_selects_most_purged_copy_of_each_segment() {
        let id = "0123456789abcdef0123456789abcdef";
        let names = [
            "shared/logs-7/a.seg",
            "shared/logs-7/a.10-ff.seg",
            "shared/logs-7/a.2-ee.seg",
            "shared/logs-7/b.seg",
        ];
        let mut names = Vec::from(names.map(|name| format!("{id}/{name}")));
        names.extend([format!("{id}/{id}/c.seg"), format!("{id}/notes/d.seg"), ".oteld-history".to_owned()]);
        let objects = latest_copies(names.iter().filter_map(|name| BucketObject::parse(name, 1)).collect());
        let imported: Vec<_> = objects.iter().map(|object| (object.name, object.window)).collect();
        let window = Some(("logs", 7 * time::WINDOW_NANOS));
        assert_eq!(imported, [(&*names[4], None), (&*names[2], window), (&*names[3], window)]);
    }
}
