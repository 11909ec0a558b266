//! Tests of installing completion into a temporary home directory.

use super::*;

pub(crate) fn environment<'a>(
    variables: &'a [(&'a str, &'a str)],
) -> impl Fn(&str) -> Option<String> + 'a {
    |name| {
        variables
            .iter()
            .find(|(key, _)| *key == name)
            .map(|(_, value)| (*value).to_owned())
    }
}

#[test]
fn installs_once() {
    let home = tempfile::tempdir().expect("a directory");
    let path = home.path().join(".zshrc");
    let home_text = home.path().to_str().expect("UTF-8");
    let variables = [("SHELL", "/bin/zsh"), ("HOME", home_text)];
    let env = environment(&variables);
    let install =
        || install_for(&env, Path::new("/usr/bin/kes"), "kes").map_err(|error| error.to_string());

    assert!(install().is_ok() && path.exists());
    fs::write(&path, "alias x=y").expect("written");
    let message = install().expect("installed");
    assert!(message.starts_with(&format!(
        "Added completion to '{}'\n\nTo uninstall",
        path.display()
    )));
    let expected = "alias x=y\n\
                    (( $+functions[compdef] )) || { autoload -U compinit && compinit -i; }\n\
                    autoload -U +X bashcompinit && bashcompinit\n\
                    complete -o default -C /usr/bin/kes kes\n";
    assert_eq!(fs::read_to_string(&path).expect("read"), expected);
    assert_eq!(
        install().as_deref(),
        Ok("Completion is already installed.\n")
    );
    assert_eq!(fs::read_to_string(&path).expect("read"), expected);
}

#[test]
fn fish_gets_a_file_of_its_own() {
    let home = tempfile::tempdir().expect("a directory");
    let variables = [
        ("SHELL", "/usr/bin/fish"),
        ("HOME", home.path().to_str().expect("UTF-8")),
    ];
    let env = environment(&variables);
    assert!(install_for(&env, Path::new("/usr/bin/kes"), "kes").is_ok());
    let path = home.path().join(".config/fish/completions/kes.fish");
    assert_eq!(
        fs::read_to_string(path).expect("read"),
        "/usr/bin/kes completion fish | source\n"
    );
}

#[test]
fn other_shells_are_refused() {
    let refusal = |variables: &[(&str, &str)]| {
        install_for(&environment(variables), Path::new("/kes"), "kes")
            .err()
            .map(|error| error.to_string())
    };
    assert_eq!(
        refusal(&[("SHELL", "/bin/tcsh")]).as_deref(),
        Some("auto-completion for '/bin/tcsh' is not available")
    );
    assert_eq!(
        refusal(&[]).as_deref(),
        Some("failed to detect shell. The env variable $SHELL is not defined")
    );
}
