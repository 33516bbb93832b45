//! Decodes backup manifests.

use oteld_client::manifest::{Backup, BackupFile, WindowKey};

/// Reads `data` as a manifest, and as its content alone, because the checksum rejects nearly every mutation.
pub fn manifest(data: &[u8]) {
    let _ = Backup::decode(data);
    let Ok(backup) = serde_json::from_slice::<Backup>(data) else { return };
    Backup::decode(&backup.encode()).expect("an encoded manifest decodes");
    let _ = (backup.bytes(), backup.is_complete());
    for window in &backup.windows {
        for file in &window.files {
            let _ = window.key.has_expired_rows(&file.segment, &backup.cluster);
            let _ = backup.cluster.layout_at(WindowKey::of(&file.segment).end_unix_nano());
            let _ = BackupFile::of(file.segment.clone());
        }
    }
    for setting in &backup.settings.public {
        let _ = setting.to_string();
    }
}
