//! Runs the `docker` CLI and turns its failures into actionable errors.

#![allow(clippy::disallowed_methods, reason = "test harness code that runs outside the nodes")]

use std::io::ErrorKind;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use rustix::process::{Pid, Signal};
use tokio::sync::oneshot;
use tokio::time::timeout;

/// Timeout for Docker commands other than cluster startup.
pub(super) const WAIT: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
#[error("there is no `docker` command: the compose driver needs Docker and its Compose plugin")]
struct DockerMissing;

/// Runs a Docker command synchronously and returns its stdout.
///
/// # Errors
/// Fails if the command cannot start or exits unsuccessfully.
pub(super) fn now(arguments: &[String]) -> Result<String> {
    output(arguments).map(|(out, _)| out)
}

/// Runs a Docker command synchronously and returns its stdout and stderr.
///
/// # Errors
/// Same as [`now`].
pub(super) fn output(arguments: &[String]) -> Result<(String, String)> {
    started(arguments).and_then(|child| ended(child, arguments))
}

fn started(arguments: &[String]) -> Result<Child> {
    let mut command = Command::new("docker");
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    // A separate process group keeps Ctrl-C from reaching the child, so that the run can shut down cleanly.
    command.process_group(0).spawn().map_err(|error| match error.kind() {
        ErrorKind::NotFound => DockerMissing.into(),
        _ => anyhow!("cannot run docker: {error}"),
    })
}

fn ended(child: Child, arguments: &[String]) -> Result<(String, String)> {
    let what = arguments.join(" ");
    let output = child.wait_with_output().with_context(|| format!("cannot wait for `docker {what}`"))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() {
        return Ok((text(&output.stdout), text(&output.stderr)));
    }
    let said = text(&output.stderr);
    Err(anyhow!("`docker {what}` failed with {}: {}", output.status, said.trim()))
}

/// A running Docker command. Dropping it kills the command so that it cannot interfere with later ones.
struct Job {
    group: Pid,
    thread: Option<JoinHandle<()>>,
}

impl Drop for Job {
    fn drop(&mut self) {
        let Some(thread) = self.thread.take() else { return };
        if !thread.is_finished() {
            // Kill the command and its plugins. Fails only if they have already exited.
            let _ = rustix::process::kill_process_group(self.group, Signal::KILL);
        }
        let _ = thread.join();
    }
}

/// Runs a Docker command asynchronously and returns its stdout and stderr.
///
/// # Errors
/// Fails if the command fails or takes longer than `wait`.
pub(super) async fn within(wait: Duration, arguments: Vec<String>) -> Result<(String, String)> {
    let what = arguments.join(" ");
    let child = started(&arguments)?;
    let group = Pid::from_child(&child);
    let (tell, told) = oneshot::channel();
    let thread = std::thread::Builder::new().name("docker".into());
    let thread = thread.spawn(move || drop(tell.send(ended(child, &arguments))));
    let thread = thread.with_context(|| format!("cannot start a thread for `docker {what}`"))?;
    let _job = Job { group, thread: Some(thread) };
    match timeout(wait, told).await {
        Ok(Ok(output)) => output,
        Ok(Err(_)) => Err(anyhow!("the thread of `docker {what}` panicked")),
        Err(_) => Err(anyhow!("`docker {what}` timed out after {} s", wait.as_secs())),
    }
}

/// Runs `docker COMMAND... NAMES...`.
///
/// # Errors
/// As [`within`].
pub(super) async fn run(command: &[&str], names: &[String]) -> Result<String> {
    within(WAIT, words(command, names)).await.map(|(out, _)| out)
}

/// Concatenates `command` and `more` into an argument list.
pub(super) fn words(command: &[&str], more: &[String]) -> Vec<String> {
    command.iter().map(ToString::to_string).chain(more.iter().cloned()).collect()
}

/// Checks that a Docker engine and the Compose plugin are available.
///
/// # Errors
/// Names the missing component.
pub(super) fn check() -> Result<()> {
    now(&words(&["version", "--format", "{{.Server.Version}}"], &[])).map_err(|error| {
        if error.is::<DockerMissing>() {
            return error;
        }
        anyhow!("cannot reach the Docker engine; start it or set DOCKER_HOST. {error:#}")
    })?;
    let version = now(&words(&["compose", "version", "--short"], &[]));
    version.context("docker has no Compose plugin (docker-compose-plugin)")?;
    Ok(())
}

/// Returns the version reported by the binary in `image`.
///
/// # Errors
/// Fails if the image is missing or does not run.
pub(super) fn version_of(image: &str, files: &str) -> Result<String> {
    let id = now(&words(&["image", "inspect", "--format", "{{.Id}}", image], &[])).map_err(|error| {
        anyhow!(
            "Docker image {image} not found; build it with `docker compose {files} build`, or with \
             `docker/image.sh {image}` from binaries, or name another in OTELD_IMAGE. {error:#}"
        )
    })?;
    let run = ["run", "--rm", "--pull", "never", "--network", "none", image, "--version"];
    let version = now(&words(&run, &[])).with_context(|| format!("cannot run image {image}"))?;
    let id: String = id.trim().chars().take("sha256:".len() + 12).collect();
    Ok(format!("{} (image {image}, {id})", version.trim()))
}

/// Checks that the Compose project does not exist yet. The run deletes the project when it ends, which would
/// destroy any existing data.
///
/// # Errors
/// Fails if the project has containers, volumes or networks.
pub(super) fn check_is_free(project: &str) -> Result<()> {
    let of_project = format!("label=com.docker.compose.project={project}");
    for (what, list) in [
        ("containers", ["ps", "--all", "--quiet", "--filter"].as_slice()),
        ("volumes", &["volume", "ls", "--quiet", "--filter"]),
        ("networks", &["network", "ls", "--quiet", "--filter"]),
    ] {
        let found = now(&words(list, std::slice::from_ref(&of_project)))?;
        if !found.trim().is_empty() {
            bail!(
                "project {project} already has {what} from another run. Pass a different --project, or \
                 delete the project and its data: docker compose -p {project} down --volumes"
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn dropping_a_job_kills_its_process_group() {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", "sleep 1000 & wait"]).stdout(Stdio::piped()).process_group(0);
        let mut child = command.spawn().unwrap();
        let group = Pid::from_child(&child);
        let mut out = child.stdout.take().unwrap();
        let thread = std::thread::Builder::new().spawn(move || drop(child.wait())).unwrap();
        drop(Job { group, thread: Some(thread) });
        // EOF means that every process holding the pipe has exited.
        assert_eq!(out.read_to_end(&mut Vec::new()).unwrap(), 0);
    }
}
