//! Tests what a directory file contains, and which files open. Running clusters are tested in
//! `cluster-tests/commands/backups/recovery_key.rs`.

use std::fs;
use std::path::PathBuf;

use keswick_backup_folder::directory_file::{ENCRYPTED_SUFFIX, stems_in};
use keswick_base::secret::Key256;
use keswick_crypto::at_rest::key_share::split;
use keswick_crypto::at_rest::{RootKey, WrappedRootKey};
use tempfile::TempDir;

use super::open::Opened;
use super::save::{
    Current, check_may_start_folder, check_no_replacement, check_root_keys, finding,
};
use super::*;
use crate::directory::layout::Layout;
use crate::directory::node_config::NodeConfig;
use crate::init::{self, Request};

const CLUSTER: &str = "0123456789abcdef0123456789abcdef";

/// An operator's machine with the directory of three hosts, and with a backup folder.
struct Machine {
    home: TempDir,
    key: RecoveryKey,
}

fn request<'a>(directory: &'a Path, hosts: &'a [String], backup: &'a [String]) -> Request<'a> {
    Request {
        directory: directory.to_str().unwrap(),
        layout: Layout {
            nodes: None,
            hosts,
            port: None,
        },
        audit: None,
        from: None,
        recovery_key: None,
        is_running: false,
        snapshot: None,
        root_key: None,
        backup,
        store: &[],
        apis: Vec::new(),
    }
}

fn stored_key(directory: &Path) -> RecoveryKey {
    RecoveryKey::parse(&fs::read(directory.join(KEY_FILE)).unwrap()).unwrap()
}

impl Machine {
    fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        let directory = home.path().join("ours");
        let (hosts, backup) = (["a,b,c".to_owned()], ["d".to_owned()]);
        init::run(&request(&directory, &hosts, &backup), drop).unwrap();
        for mut node in NodeConfig::read_all(&directory).unwrap() {
            node.set("cluster.id", CLUSTER).unwrap();
            node.save().unwrap();
        }

        let key = stored_key(&directory);
        assert!(confirm_key(&directory, &key).unwrap());
        fs::create_dir(home.path().join("folder")).unwrap();
        Self { home, key }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), text).unwrap();
    }

    fn set_root_keys(&self, text: &str) {
        for number in 1..=3 {
            self.write(&format!("ours/node{number}/root.key"), text);
        }
    }

    /// Saves `directory`, and returns the notes, or `None` if the folder had it already.
    fn try_save(&self, directory: &str) -> Result<Option<String>, String> {
        let (directory, mut notes) = (self.path(directory), Vec::new());
        let current = Current::prepare(&directory).unwrap().unwrap();
        match current.save_to(&self.path("folder"), false, &mut notes) {
            Ok(added) => Ok((!added.is_empty()).then(|| notes.join("\n"))),
            Err(error) => Err(error.to_string()),
        }
    }

    fn save(&self) -> String {
        self.try_save("ours").unwrap().expect("a new file")
    }

    fn open(&self) -> Result<Opened, String> {
        Opened::find(&self.path("folder"), &self.key).map_err(|error| error.to_string())
    }

    /// Returns the names and the contents of all files in the newest directory file.
    fn packed_text(&self) -> String {
        let files = self.open().unwrap().contents.0.into_iter();
        let texts = files.map(|(path, content)| {
            let text = String::from_utf8_lossy(content.expose());
            format!("\n== {}\n{text}", path.display())
        });
        texts.collect::<Vec<_>>().concat()
    }

    fn hand_over(&self, directory: &str) -> Result<String, String> {
        let (directory, folder) = (self.path(directory), self.path("folder"));
        fs::create_dir_all(directory.parent().unwrap()).unwrap();
        let request = Request {
            from: Some(&folder),
            recovery_key: Some(&self.key),
            is_running: true,
            ..request(&directory, &[], &[])
        };
        init::run(&request, drop).map_err(|error| error.to_string())
    }

    fn code(&self) -> &'static str {
        finding(&self.path("ours"), false).unwrap().code
    }
}

fn root_key(byte: u8) -> RootKey {
    RootKey::from_bytes(Key256::new([byte; 32]))
}

fn plain(byte: u8) -> String {
    root_key(byte).to_text().expose().to_owned()
}

fn wrapped(byte: u8) -> WrappedRootKey {
    WrappedRootKey::new(root_key(byte).id(), vec![("bao".to_owned(), vec![1; 60])])
}

#[tokio::test]
async fn only_the_files_for_a_restore_are_packed() {
    let machine = Machine::new();
    let config = fs::read_to_string(machine.path("ours/node1/config.yml")).unwrap();
    let with_files = "cluster:\n  join_secret: {file: /etc/kes/join}\n  other: /srv/outside\n";
    machine.write(
        "ours/node1/config.yml",
        &config.replace("cluster:\n", with_files),
    );
    let packed = [
        "ours/node1/join",
        "ours/node3/.removed",
        "minio-access/apikey",
    ];
    let others = [
        "ours/node1/root.key~",
        "ours/replaced/a",
        "ours/node1/data/a",
        "team-access/a",
    ];
    for name in packed.iter().chain(&others) {
        machine.write(name, &format!("content of {name}"));
    }

    assert!(machine.save().contains("the file /srv/outside"));
    let text = machine.packed_text();
    for name in packed.iter().chain(&others) {
        let is_packed = text.contains(&format!("content of {name}"));
        assert_eq!(is_packed, packed.contains(name), "{name}");
    }
    for name in [
        "authority.key",
        "inventory.yml",
        "node3/root.key",
        "root-keys/",
    ] {
        assert!(text.contains(&format!("== kes-cluster/{name}")), "{name}");
    }
    assert!(!text.contains("kes:v1:") && !text.contains(&machine.key.recipient()));
}

#[tokio::test]
async fn a_root_key_that_is_wrapped_or_split_is_never_packed_as_plain_text() {
    let shares = split(&root_key(2), 2, 3).unwrap().0;
    let with_shares = WrappedRootKey::new(root_key(2).id(), Vec::new()).with_shares(shares);
    for (protected, need) in [(wrapped(2), "service 'bao'"), (with_shares, "key shares")] {
        let machine = Machine::new();
        machine.set_root_keys(&format!("{}\n{}\n", plain(2), plain(1)));
        machine.save();

        // A removed node, a node that is not changed yet, and the archive still have the text.
        machine.write("ours/node3/.removed", "");
        machine.write("ours/node1/root.key", &protected.to_text());
        let notes = machine.save();
        assert!(
            notes.contains(need) && notes.contains("replace the recovery key"),
            "{notes}"
        );
        let text = machine.packed_text();
        assert!(!text.contains(&plain(2)) && text.contains(&protected.to_text()));
        assert!(
            text.contains(&plain(1)),
            "old snapshots need the former key"
        );

        // The operator gives up the protection.
        machine.set_root_keys(&plain(2));
        machine.save();
        assert!(machine.packed_text().contains(&plain(2)));
    }
}

#[tokio::test]
async fn forged_renamed_and_damaged_files_are_rejected() {
    let machine = Machine::new();
    machine.save();
    let stem = stems_in(&machine.path("folder")).unwrap().remove(0);
    let real = fs::read(machine.path(&format!("folder/{stem}{ENCRYPTED_SUFFIX}"))).unwrap();
    let later = format!("kes-{CLUSTER}-20990101T000000Z");
    let record = format!(r#"{{"known_files": ["{later}"]}}"#);

    // Returns a file with a valid record, and with one further entry.
    let forge = |key: &RecoveryKey, path: &str, kind| {
        let mut archive = tar::Builder::new(Vec::new());
        let entries = [
            ("kes-cluster/recovery.json", tar::EntryType::Regular),
            (path, kind),
        ];
        for (path, kind) in entries {
            let mut header = tar::Header::new_gnu();
            header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
            header.set_entry_type(kind);
            header.set_size(record.len() as u64);
            header.set_cksum();
            archive.append(&header, record.as_bytes()).unwrap();
        }
        age::encrypt(&key.0.to_public(), &archive.into_inner().unwrap()).unwrap()
    };
    let opens = |content: &[u8]| {
        fs::write(
            machine.path(&format!("folder/{later}{ENCRYPTED_SUFFIX}")),
            content,
        )
        .unwrap();
        let opened = machine.open().unwrap();
        assert_eq!(opened.later_file.is_some(), opened.stem == stem);
        opened.stem == later
    };

    let (key, file) = (&machine.key, tar::EntryType::Regular);
    let valid = forge(key, "kes-cluster/a", file);
    assert!(opens(&valid));
    assert!(!opens(&valid[..valid.len() - 1]) && !opens(&real));
    assert!(!opens(&forge(
        &RecoveryKey(Identity::generate()),
        "kes-cluster/a",
        file
    )));
    assert!(!opens(&forge(
        key,
        "kes-cluster/a",
        tar::EntryType::Symlink
    )));
    for path in [
        "kes-cluster/../a",
        "/kes-cluster/a",
        "a/b",
        "kes-cluster",
        "minio-access/a/b",
    ] {
        assert!(!opens(&forge(key, path, file)), "{path}");
    }

    // The key may have been replaced, so the directory must not use it again.
    machine.hand_over("new/kes-cluster").unwrap();
    assert!(
        Record::read(&machine.path("new/kes-cluster"))
            .unwrap()
            .recipient()
            .is_none()
    );
}

#[tokio::test]
async fn a_former_key_stays_in_use_until_its_successor_is_confirmed() {
    let mut machine = Machine::new();
    let directory = machine.path("ours");
    assert_eq!(machine.code(), "directory_not_saved");
    machine.save();
    assert_eq!(machine.code(), "recovery_key");

    assert!(create_key(&directory).unwrap() && create_key(&directory).is_err());
    let successor = stored_key(&directory);
    assert!(confirm_key(&directory, &machine.key).is_err() && directory.join(KEY_FILE).exists());
    assert_eq!(machine.code(), "recovery_key_unconfirmed");
    assert!(check_no_replacement(&directory).is_err());
    machine.write("ours/inventory.yml", "changed");
    machine.save();
    assert!(machine.open().unwrap().later_file.is_none());

    assert!(confirm_key(&directory, &successor).unwrap() && !directory.join(KEY_FILE).exists());
    assert_eq!(machine.code(), "directory_not_saved");
    machine.save();
    assert!(machine.open().unwrap().later_file.is_some());
    machine.key = successor;
    assert!(machine.open().unwrap().later_file.is_none());
}

#[tokio::test]
async fn a_colleague_gets_the_current_directory_and_then_outdates_the_first_copy() {
    let machine = Machine::new();
    machine.write("minio-access/apikey", "minio");
    machine.save();
    assert!(
        machine
            .hand_over("second")
            .unwrap_err()
            .contains("exists already")
    );
    assert!(!machine.path("second").exists());

    machine.hand_over("new/kes-cluster").unwrap();
    let state = finding(&machine.path("new/kes-cluster"), false).unwrap();
    assert_eq!(state.code, "recovery_key");
    assert_eq!(machine.try_save("new/kes-cluster"), Ok(None));
    assert!(!machine.path("new/kes-cluster/admin.apikey").exists());

    machine.write("new/minio-access/apikey", "replaced");
    assert!(machine.try_save("new/kes-cluster").unwrap().is_some());
    assert!(
        machine
            .try_save("ours")
            .unwrap_err()
            .contains("is outdated")
    );
}

#[tokio::test]
async fn a_root_key_counts_as_saved_only_once_the_folder_has_it() {
    let machine = Machine::new();
    let check = || check_root_keys(&machine.path("ours"), &[root_key(7).id().to_string()], "");
    machine.save();
    machine.set_root_keys(&plain(7));
    assert!(check().is_err());
    machine.save();
    assert!(check().is_ok());
}

#[tokio::test]
async fn a_new_folder_needs_the_stored_key_once_more() {
    let machine = Machine::new();
    let directory = machine.path("ours");
    assert!(check_may_start_folder(&directory).is_ok());
    machine.save();
    assert!(check_may_start_folder(&directory).is_err());

    confirm_key(&directory, &machine.key).unwrap();
    assert!(check_may_start_folder(&directory).is_ok());
    Record::edit(&directory, |record| record.confirmed_at = Some(1)).unwrap();
    assert!(check_may_start_folder(&directory).is_err());
}

#[tokio::test]
async fn a_backup_machine_that_was_left_out_keeps_the_warning() {
    let machine = Machine::new();
    let directory = machine.path("ours");
    let current = Current::prepare(&directory).unwrap().unwrap();
    let code = || finding(&directory, false).unwrap().code;

    current.record_partly_saved("stem").unwrap();
    assert_eq!(code(), "directory_not_saved");
    current.record_saved("stem").unwrap();
    assert_eq!(code(), "recovery_key");
}

#[tokio::test]
async fn a_directory_that_has_lost_a_root_key_does_not_become_the_newest_file() {
    let machine = Machine::new();
    machine.save();
    fs::remove_file(machine.path("ours/node2/root.key")).unwrap();

    let error = Current::prepare(&machine.path("ours")).err().unwrap();
    assert!(error.to_string().contains("missing or damaged"), "{error}");
}

#[tokio::test]
async fn a_copy_of_a_node_is_not_saved_as_a_member() {
    let machine = Machine::new();
    let config = fs::read_to_string(machine.path("ours/node1/config.yml")).unwrap();
    machine.write("ours/node1.bak/config.yml", &config);

    let error = Current::prepare(&machine.path("ours")).err().unwrap();
    assert!(error.to_string().contains("configure the same node"));
}

#[test]
fn a_key_is_read_as_people_save_it() {
    let key = RecoveryKey(Identity::generate());
    let line = key.0.to_string().expose_secret().to_owned();
    let utf16 = format!("\u{feff}{line}\r\n");
    let inputs = [
        format!("\u{feff}  {line} \r\n").into_bytes(),
        format!("# a note\nrecovery key: \"{line}\"").into_bytes(),
        utf16.encode_utf16().flat_map(u16::to_le_bytes).collect(),
    ];
    for input in inputs {
        assert_eq!(
            RecoveryKey::parse(&input).unwrap().recipient(),
            key.recipient()
        );
    }

    let error = RecoveryKey::parse(&line.as_bytes()[..73]).err().unwrap();
    assert!(line.len() == 74 && !error.to_string().contains(&line[16..30]));
}
