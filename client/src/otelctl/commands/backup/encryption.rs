//! Encrypts and authenticates the settings of a backup with the operator's key (`docs/format/backup.md`).

use anyhow::anyhow;
use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use oteld_api::admin::backup::BackupSources;
use oteld_api::admin::settings::Setting;
use oteld_client::manifest::{Backup, BackupSettings, SecretName};
use oteld_types::policy::Secret;

use super::options::BackupKeyOption;
use crate::connection;

/// Minimum length of a key's text. The key derivation is fast, so it would not protect a short password.
const KEY_BYTES_MIN: usize = 32;

/// Separates the derived key from other uses of the same text.
const KEY_CONTEXT: &[u8] = b"oteld backup settings";

/// The keys in a key file, at least one. The first encrypts; the others decrypt backups from before a rotation.
pub(super) struct BackupKeys(Vec<RandomizedNonceKey>);

impl BackupKeys {
    /// Reads the key file, if the option names one.
    pub(super) fn read(option: &BackupKeyOption) -> anyhow::Result<Option<Self>> {
        let Some(path) = &option.backup_key_file else { return Ok(None) };
        let keys = BackupKeys::parse(&connection::read(path)?).ok_or_else(|| {
            anyhow!(
                "cannot use {}: a backup key is a line of at least {KEY_BYTES_MIN} random characters; \
                 `openssl rand -hex 32` prints one",
                path.display()
            )
        })?;
        Ok(Some(keys))
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let derive = |secret: Secret| {
            let text = Some(secret.expose()).filter(|text| text.len() >= KEY_BYTES_MIN)?;
            let key = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, KEY_CONTEXT), text.as_bytes());
            Some(RandomizedNonceKey::new(&AES_256_GCM, key.as_ref()).expect("SHA-256 yields 256 bits"))
        };
        let keys: Vec<_> = Secret::in_file(text).map(derive).collect::<Option<_>>()?;
        (!keys.is_empty()).then_some(BackupKeys(keys))
    }

    fn encrypt(&self, settings: &[Setting], cluster: &BackupSources) -> String {
        let mut bytes = serde_json::to_vec(settings).expect("settings are serializable");
        let nonce = self.0[0].seal_in_place_append_tag(associated_data(cluster), &mut bytes);
        let nonce = nonce.expect("the settings are far below the size limit of AES-GCM");
        STANDARD.encode([&nonce.as_ref()[..], &bytes[..]].concat())
    }

    /// Returns all settings of the backup `name`.
    ///
    /// # Errors
    /// Fails if no key fits, or if the settings were changed. Also fails if they are not encrypted, because whoever can
    /// write to the target could otherwise remove the encrypted copy and add a token.
    pub(super) fn decrypt(&self, name: &str, backup: &Backup) -> anyhow::Result<Vec<Setting>> {
        let error = |cause: &str| anyhow!("cannot decrypt the settings of backup {name}: {cause}");
        let encrypted = backup.settings.encrypted.as_ref().ok_or_else(|| {
            error("they are not encrypted; if it was taken without a key, omit --backup-key-file")
        })?;
        let bytes = STANDARD.decode(encrypted).unwrap_or_default();
        let open = |key: &RandomizedNonceKey| {
            let (nonce, sealed) = bytes.split_first_chunk::<NONCE_LEN>()?;
            let mut sealed = sealed.to_vec();
            let plain = key.open_in_place(Nonce::from(nonce), associated_data(&backup.cluster), &mut sealed);
            Some(serde_json::from_slice::<Vec<Setting>>(plain.ok()?))
        };
        let settings = self.0.iter().find_map(open);
        let settings = settings.ok_or_else(|| error("the key is wrong, or the manifest was changed"))?;
        settings.map_err(|cause| error(&cause.to_string()))
    }
}

/// Ties the settings to one backup, so that those of an older one cannot take their place.
fn associated_data(cluster: &BackupSources) -> Aad<String> {
    Aad::from(format!("{}/{}", cluster.cluster_id, cluster.unix_nano))
}

/// Returns the form of `settings` that a manifest stores. Without `keys`, it only names the secrets.
pub(super) fn protect(
    settings: Vec<Setting>,
    keys: Option<&BackupKeys>,
    cluster: &BackupSources,
) -> BackupSettings {
    let encrypted = keys.map(|keys| keys.encrypt(&settings, cluster));
    let secret_of = |setting: &Setting| {
        let name = match setting {
            // Every cluster with a tenant policy has a hash key, but only the rules that use it need it.
            Setting::HashKey(_) => return None,
            _ if setting.is_secret() => setting.to_string(),
            _ if setting.needs_hash_key() => format!("the hash key for {setting}"),
            _ => return None,
        };
        Some(SecretName { name, tenant: setting.owner().map(str::to_owned) })
    };
    let secrets = settings.iter().filter_map(secret_of).collect();
    let public = settings.into_iter().filter(|setting| !setting.is_secret()).collect();
    BackupSettings { public, secrets, encrypted }
}

#[cfg(test)]
mod tests {
    use oteld_types::policy::{HashKey, RedactionRules};

    use super::*;

    const OLD: &str = "an old key, long enough to be accepted";
    const NEW: &str = "a new key, long enough to be accepted";

    fn settings() -> Vec<Setting> {
        let redaction = |rules| Setting::Redaction { tenant: Some("shop".into()), rules };
        vec![
            Setting::HashKey(HashKey([177; 16])),
            redaction(RedactionRules { hash: ["email".into()].into(), ..RedactionRules::default() }),
            redaction(RedactionRules { mask: ["hunter2".into()].into(), ..RedactionRules::default() }),
        ]
    }

    fn keys(text: &str) -> BackupKeys {
        BackupKeys::parse(text).unwrap()
    }

    fn backup(keys: Option<&BackupKeys>) -> Backup {
        let cluster = r#"{"cluster_id": "c", "unix_nano": 1, "split_version": 1, "stores": [], "layouts": [],
            "floors": [], "accepted_losses": 0, "unreachable_shards": []}"#;
        let cluster = serde_json::from_str(cluster).unwrap();
        Backup {
            settings: protect(settings(), keys, &cluster),
            cluster,
            windows: Vec::new(),
            gaps: Vec::new(),
        }
    }

    #[test]
    fn manifest_names_its_secrets_without_revealing_them() {
        for keys in [None, Some(&keys(NEW))] {
            let backup = backup(keys);
            let text = String::from_utf8(backup.encode()).unwrap();
            assert!(!text.contains("hunter2") && !text.contains("177,177"), "{text}");
            assert_eq!(
                Vec::from_iter(backup.settings.secrets.iter().map(|secret| secret.name.as_str())),
                ["the hash key for the redaction rules of tenant shop", "the redaction masks of tenant shop"]
            );
            assert_eq!(backup.is_complete(), keys.is_some());
        }
    }

    #[test]
    fn any_key_of_the_file_decrypts_and_no_other() {
        let backup = backup(Some(&keys(OLD)));
        assert_eq!(keys(&format!("# rotated\n{NEW}\n{OLD}\n")).decrypt("b", &backup).unwrap(), settings());
        assert!(keys(NEW).decrypt("b", &backup).unwrap_err().to_string().contains("the key is wrong"));
        assert!(["", "# only a comment", "password"].iter().all(|text| BackupKeys::parse(text).is_none()));
    }

    #[test]
    fn changed_manifest_cannot_change_the_decrypted_settings() {
        let keys = keys(NEW);
        let changed = |change: fn(&mut Backup)| {
            let mut backup = backup(Some(&keys));
            change(&mut backup);
            keys.decrypt("b", &backup).ok()
        };
        assert_eq!(changed(|backup| backup.settings.public.clear()), Some(settings()));
        assert_eq!(changed(|backup| backup.settings.encrypted = None), None);
        assert_eq!(changed(|backup| backup.settings.encrypted = Some("AAAA".into())), None);
        assert_eq!(
            changed(|backup| backup.settings.encrypted.as_mut().unwrap().insert_str(40, "AAAA")),
            None
        );
        assert_eq!(changed(|backup| backup.cluster.unix_nano += 1), None);
    }
}
