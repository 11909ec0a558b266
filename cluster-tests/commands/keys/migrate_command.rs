//! Tests the output and exit status of `kes migrate`, which scripts rely on before deleting the source.

use crate::harness::server::{Server, TestDirectory, free_port, output_within, recorded_config};
use crate::harness::wait::WAIT_TIMEOUT;

/// A script that continues with `&& rm -r` must stop if a key of the source is missing from the target.
#[test]
fn an_incomplete_migration_has_a_distinct_exit_status() {
    let run = TestDirectory::new();
    let old = recorded_config("http.yml");
    let new = old.replace("/hkeys", "/new");
    for (file, config) in [("old.yml", old), ("new.yml", &*new)] {
        // Each server creates the predefined key with a different value.
        drop(Server::with_config(&run, file, config));
        run.write(file, run.fill_placeholders(config, free_port()));
    }
    let migrate = |flag: &str| {
        let args = ["migrate", flag, "--from", "old.yml", "--to", "new.yml"];
        let output = output_within(&mut run.command(&args), WAIT_TIMEOUT);
        let said = String::from_utf8_lossy(&output.stdout).into_owned();
        (output.status.code(), said)
    };
    let kept = run.read("new/predefined-key");
    let (status, said) = migrate("--merge");
    assert_eq!(status, Some(3), "{said}");
    assert!(
        said.contains("different in the target, and were not replaced:\n         predefined-key\n"),
        "{said}"
    );

    let whole = run.read("hkeys/predefined-key");
    run.write("hkeys/predefined-key", &whole[..30]);
    let (status, said) = migrate("--force");
    assert_eq!(status, Some(3), "{said}");
    assert!(said.contains("predefined-key: "), "{said}");
    assert!(run.read("new/predefined-key") == kept, "it was replaced");

    run.write("hkeys/predefined-key", &whole);
    let (status, said) = migrate("--force");
    assert_eq!(status, Some(0), "{said}");
    assert!(run.read("new/predefined-key") == whole, "it was not copied");
}
