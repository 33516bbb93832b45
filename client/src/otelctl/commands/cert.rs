//! `otelctl cert`: a small certificate authority in a directory.
//!
//! Exporters are stricter than rustls. They need P-256 rather than Ed25519, a subject that differs from the authority's, an
//! authority key identifier in the certificate, and a key usage in the authority.

#![allow(clippy::disallowed_methods, reason = "otelctl does not run in simulations")]

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::Write;
use std::net::IpAddr;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Context, anyhow, bail};
use clap::{Args, Subcommand};
use oteld_api::NODE_CERTIFICATE_NAME;
use rand::RngExt;
use rand::rngs::StdRng;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};

use crate::connection::{ADMIN_TOKEN, CA_CERTIFICATE, read};
use crate::time;

const CA_KEY: &str = "ca.key";
/// The `--host` values of a node certificate, for its renewal.
const HOSTS: &str = "hosts";

const CA_LIFETIME: Duration = Duration::from_hours(3653 * 24);
/// Certificates are backdated, for machines whose clocks are behind.
const CLOCK_SKEW: Duration = Duration::from_hours(1);
const PRIVATE: u32 = 0o600;
const PUBLIC: u32 = 0o644;

#[derive(Subcommand)]
#[command(after_help = "\
The files go to the directory --secrets (default: ./secrets): ca.crt, ca.key, admin.token, and for each
certificate NAME/tls.crt, NAME/tls.key and NAME/ca.crt. Nodes do not need ca.key.

Examples:
  otelctl cert init
  otelctl cert init node-1 node-2 node-3 --host oteld.example.com
  otelctl cert node node-4 --host 10.0.0.4")]
pub(crate) enum CertCommand {
    /// Create a certificate authority, an admin token and node certificates. Never replaces an authority.
    Init(NodeArguments),
    /// Issue node certificates, replacing those of the same names. Running nodes reload replaced files.
    Node(NodeArguments),
    /// Issue a certificate for `tls.client_ca_file`. It cannot join the cluster.
    Client {
        #[arg(value_parser = parse_name)]
        name: String,
        /// Make the certificate valid for this long.
        #[arg(long, default_value = "1y", value_name = "DURATION", value_parser = parse_lifetime)]
        expires: Duration,
    },
}

#[derive(Args)]
pub(crate) struct NodeArguments {
    /// Issue a certificate for each of these host names. It is also valid for localhost.
    #[arg(default_value = "localhost", value_parser = parse_name)]
    names: Vec<String>,
    /// Add a DNS name or IP address by which clients reach the nodes; repeatable. A renewal defaults to the previous ones.
    #[arg(long, value_delimiter = ',', value_parser = parse_host)]
    host: Vec<String>,
    /// Make the certificates valid for this long.
    #[arg(long, default_value = "1y", value_name = "DURATION", value_parser = parse_lifetime)]
    expires: Duration,
}

pub(crate) fn run(command: &CertCommand, dir: Option<&Path>) -> anyhow::Result<()> {
    let dir = dir.unwrap_or(Path::new("secrets"));
    match command {
        CertCommand::Init(nodes) => create_authority(dir).and_then(|()| issue_to_nodes(dir, nodes)),
        CertCommand::Node(nodes) => issue_to_nodes(dir, nodes),
        CertCommand::Client { name, .. } if dir.join(name).join(HOSTS).exists() => {
            Err(anyhow!("{name} has a node certificate; choose another name"))
        }
        CertCommand::Client { name, expires } => issue(dir, name, Vec::new(), *expires),
    }
}

fn create_authority(dir: &Path) -> anyhow::Result<()> {
    if dir.join(CA_CERTIFICATE).exists() || dir.join(CA_KEY).exists() {
        bail!("{} already has a certificate authority; use `otelctl cert node`", dir.display());
    }
    let mut random: StdRng = rand::make_rng();
    let key = new_key()?;
    // Clients find an issuer by its name, and trust two authorities during a rotation.
    let mut params =
        parameters(&format!("oteld CA {:08x}", random.random::<u32>()), Vec::new(), CA_LIFETIME)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    write(dir, CA_KEY, &key.serialize_pem(), PRIVATE)?;
    write(dir, CA_CERTIFICATE, &params.self_signed(&key).map_err(failed)?.pem(), PUBLIC)?;
    println!("created the certificate authority {}", dir.join(CA_CERTIFICATE).display());
    if !dir.join(ADMIN_TOKEN).exists() {
        let [high, low]: [u128; 2] = random.random();
        write(dir, ADMIN_TOKEN, &format!("oteld_admin_{high:032x}{low:032x}\n"), PRIVATE)?;
        println!("created the admin token {}", dir.join(ADMIN_TOKEN).display());
    }
    Ok(())
}

fn issue_to_nodes(dir: &Path, NodeArguments { names, host, expires }: &NodeArguments) -> anyhow::Result<()> {
    for name in names {
        let own = dir.join(name);
        let added =
            if host.is_empty() { read(&own.join(HOSTS)).unwrap_or_default() } else { host.join("\n") };
        let hosts =
            [name, "localhost", "127.0.0.1", "::1", NODE_CERTIFICATE_NAME].into_iter().chain(added.lines());
        let mut hosts = Vec::from_iter(hosts.map(str::to_owned));
        hosts.dedup();
        issue(dir, name, hosts, *expires)?;
        write(&own, HOSTS, &added, PUBLIC)?;
    }
    Ok(())
}

/// Issues a node certificate, or without `hosts` a client certificate.
fn issue(dir: &Path, name: &str, hosts: Vec<String>, lifetime: Duration) -> anyhow::Result<()> {
    let authority =
        read(&dir.join(CA_CERTIFICATE)).map_err(|error| anyhow!("{error}; run `otelctl cert init` first"))?;
    let authority_key =
        KeyPair::from_pem(&read(&dir.join(CA_KEY))?).map_err(|_| anyhow!("{CA_KEY} is not a PEM key"))?;
    let issuer = Issuer::from_ca_cert_pem(&authority, authority_key).map_err(failed)?;
    let (subject, usages) = if hosts.is_empty() {
        ("a client".to_owned(), vec![ClientAuth])
    } else {
        (hosts.join(", "), vec![ServerAuth, ClientAuth])
    };
    let mut params = parameters(name, hosts, lifetime)?;
    let key = new_key()?;
    let own = dir.join(name);
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = usages;
    params.use_authority_key_identifier_extension = true;
    let certificate = params.signed_by(&key, &issuer).map_err(failed)?;
    write(&own, CA_CERTIFICATE, &authority, PUBLIC)?;
    write(&own, "tls.key", &key.serialize_pem(), PRIVATE)?;
    write(&own, "tls.crt", &certificate.pem(), PUBLIC)?;
    println!("issued {}/tls.crt for {subject}, valid until {}", own.display(), params.not_after.date());
    Ok(())
}

fn parameters(name: &str, hosts: Vec<String>, lifetime: Duration) -> anyhow::Result<CertificateParams> {
    let mut params = CertificateParams::new(hosts).map_err(failed)?;
    let now = SystemTime::now();
    params.distinguished_name.push(DnType::CommonName, name);
    (params.not_before, params.not_after) = ((now - CLOCK_SKEW).into(), (now + lifetime).into());
    Ok(params)
}

fn new_key() -> anyhow::Result<KeyPair> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(failed)
}

fn failed(error: rcgen::Error) -> anyhow::Error {
    anyhow!("cannot create the certificate: {error}")
}

/// Replaces a file atomically, because a running node may be reading it.
fn write(dir: &Path, name: &str, text: &str, mode: u32) -> anyhow::Result<()> {
    let path = dir.join(name);
    let temporary = dir.join(format!("{name}.{}.tmp", std::process::id()));
    let written = DirBuilder::new().recursive(true).mode(0o755).create(dir).and_then(|()| {
        let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&temporary)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, &path)
    });
    written.map_err(|error| anyhow!("cannot write {}: {error}", path.display()))
}

fn parse_name(text: &str) -> anyhow::Result<String> {
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    if text.split('.').all(is_label) || text.parse::<IpAddr>().is_ok() {
        Ok(text.to_owned())
    } else {
        Err(anyhow!("expected a host name or an IP address, without a port"))
    }
}

fn parse_host(text: &str) -> anyhow::Result<String> {
    parse_name(text.strip_prefix("*.").unwrap_or(text)).map(|_| text.to_owned())
}

fn parse_lifetime(text: &str) -> anyhow::Result<Duration> {
    Some(time::parse_duration(text)?).filter(|lifetime| *lifetime <= CA_LIFETIME).context("the limit is 10y")
}
