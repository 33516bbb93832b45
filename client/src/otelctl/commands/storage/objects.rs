//! `otelctl storage verify` and `otelctl storage forget`.

use std::fmt::Write;
use std::process::ExitCode;

use bytesize::ByteSize;
use futures_util::{StreamExt, stream};
use indicatif::ProgressBar;
use oteld_api::admin::objects::{ForgetObjects, ObjectInventory, ObjectState, TieredObject, VerifyObject};
use oteld_client::{Client, ClientError};

use crate::options::{GlobalOptions, Selection};
use crate::output::exit::{EXIT_REFUSED, EXIT_UNAVAILABLE};
use crate::output::print;
use crate::output::table::table;
use crate::time;

/// Maximum number of objects verified concurrently.
const OBJECTS_MAX: usize = 4;

/// Maximum number of unreferenced objects in the table output.
const UNREFERENCED_MAX: usize = 20;

fn state_of(object: &TieredObject) -> ObjectState {
    object.nodes.values().copied().max().unwrap_or(ObjectState::Intact)
}

fn is_suspect(object: &TieredObject) -> bool {
    !object.is_listed || state_of(object) != ObjectState::Intact
}

pub(super) async fn verify(
    global: &GlobalOptions,
    quick: bool,
    selection: &Selection,
) -> Result<ExitCode, ClientError> {
    let client = global.connection.client(None)?;
    let mut inventory = client.object_inventory().await?;
    inventory.objects.retain(|object| selection.includes(&object.signal, object.start_unix_nano));
    let due = inventory.objects.iter_mut().filter(|object| !quick || is_suspect(object));
    let errors = verify_all(&client, due.collect()).await;
    inventory.unreachable.extend(errors);
    let has_faults = inventory.objects.iter().any(|object| state_of(object) != ObjectState::Intact);
    print(global.output, &inventory, || report(&inventory));
    inventory.unreachable.iter().for_each(|error| eprintln!("otelctl: the check is incomplete: {error}"));
    Ok(ExitCode::from(match (has_faults, inventory.unreachable.is_empty()) {
        (true, _) => EXIT_REFUSED,
        (false, true) => 0,
        (false, false) => EXIT_UNAVAILABLE,
    }))
}

pub(super) async fn forget(
    global: &GlobalOptions,
    names: &[String],
    yes: bool,
    force: bool,
) -> Result<ExitCode, ClientError> {
    let client = global.connection.client(None)?;
    let ObjectInventory { mut objects, unreachable: mut errors, .. } = client.object_inventory().await?;
    objects.retain(|object| if names.is_empty() { is_suspect(object) } else { names.contains(&object.name) });
    errors.extend(verify_all(&client, objects.iter_mut().collect()).await);
    objects.retain(|object| matches!(state_of(object), ObjectState::Corrupt | ObjectState::Missing));
    let not_lost = names.iter().filter(|name| !objects.iter().any(|object| object.name == **name));
    errors.extend(not_lost.map(|name| format!("{name} is intact or archived, or no node references it")));
    if !errors.is_empty() {
        errors.iter().for_each(|error| eprintln!("otelctl: cannot forget objects: {error}"));
        return Ok(ExitCode::from(EXIT_REFUSED));
    }
    print(global.output, &objects, || {
        if objects.is_empty() {
            "No object is known to be missing or corrupt. `otelctl storage verify` reads them all.".to_owned()
        } else {
            faults(&objects)
        }
    });
    if objects.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    if !yes {
        eprintln!("Nothing was changed. To give up these rows permanently, repeat the command with --yes.");
        return Ok(ExitCode::from(EXIT_REFUSED));
    }
    let request = ForgetObjects { names: objects.into_iter().map(|object| object.name).collect(), force };
    eprintln!("{}", client.forget_objects(&request).await?.message);
    Ok(ExitCode::SUCCESS)
}

/// Verifies each object and updates its states. Returns an error for each object that could not be checked.
async fn verify_all(client: &Client, objects: Vec<&mut TieredObject>) -> Vec<String> {
    let bar = ProgressBar::new(objects.len() as u64);
    let checks = objects.into_iter().enumerate().map(|(index, object)| async move {
        let checked = verify_one(client, object, index).await;
        checked.err().map(|error| format!("{}: {}", object.name, error.cause()))
    });
    let errors = stream::iter(checks).buffer_unordered(OBJECTS_MAX).inspect(|_| bar.inc(1));
    let errors: Vec<Option<String>> = errors.collect().await;
    bar.finish_and_clear();
    errors.into_iter().flatten().collect()
}

/// Makes one node read the object, selected by `index` to spread the load. The other nodes read it too unless all
/// agree that it is intact, so that each records its fault or its repair.
async fn verify_one(client: &Client, object: &mut TieredObject, index: usize) -> Result<(), ClientError> {
    let nodes: Vec<String> = object.nodes.keys().cloned().collect();
    for node in nodes.iter().cycle().skip(index % nodes.len().max(1)).take(nodes.len()) {
        let verified =
            client.verify_object(&VerifyObject { node: node.clone(), name: object.name.clone() }).await?;
        object.nodes.insert(node.clone(), verified.state);
        if state_of(object) == ObjectState::Intact {
            break;
        }
    }
    Ok(())
}

fn faults(objects: &[TieredObject]) -> String {
    let mut rows = table(&["STATE", "SIGNAL", "TIME", "ROWS", "OBJECT"], &[3]);
    for object in objects {
        let state = match state_of(object) {
            ObjectState::Intact => continue,
            ObjectState::Archived => "archived",
            ObjectState::Corrupt => "corrupt",
            ObjectState::Missing => "missing",
        };
        let time = time::format_window(object.start_unix_nano);
        let rows_text = object.rows.to_string();
        rows.add_row([state, &object.signal, &time, &rows_text, &object.name]);
    }
    rows.to_string()
}

fn report(ObjectInventory { objects, unreferenced, .. }: &ObjectInventory) -> String {
    let faulty = objects.iter().filter(|object| state_of(object) != ObjectState::Intact).count();
    let bytes = ByteSize(objects.iter().map(|object| object.bytes).sum());
    let mut out =
        format!("{} objects, {bytes}, {faulty} of them missing, corrupt or archived\n", objects.len());
    // Writing to a String does not fail.
    if faulty > 0 {
        let _ = writeln!(out, "\n{}\n", faults(objects));
        let _ = writeln!(
            out,
            "Restore archived objects in the bucket. Put back an older version of each other object, or restore its time range from a backup and run `otelctl storage forget`."
        );
    }
    if !unreferenced.is_empty() {
        let bytes = ByteSize(unreferenced.iter().map(|object| object.bytes).sum());
        let _ = writeln!(
            out,
            "\n{} more objects, {bytes}, are not referenced by any responding node:",
            unreferenced.len()
        );
        for object in unreferenced.iter().take(UNREFERENCED_MAX) {
            let _ = writeln!(out, "  {}", object.name);
        }
        if unreferenced.len() > UNREFERENCED_MAX {
            let _ = writeln!(out, "  ... (-o json lists all)");
        }
    }
    out
}
