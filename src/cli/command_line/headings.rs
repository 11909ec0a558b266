//! Puts the long lists of commands in the help texts under headings.

/// A command, a heading, and the subcommands below that heading.
const GROUPS: [(&str, &str, &str); 11] = [
    ("kes", "Daily", "overview diagnose key access audit file"),
    ("kes", "Server", "init server cluster backup cert reload"),
    (
        "kes key",
        "Basic",
        "create ls info edit import import-vault",
    ),
    ("kes key", "Encryption", "encrypt decrypt dek rewrap hmac"),
    ("kes key", "Signature", "sign verify public"),
    (
        "kes key",
        "Lifecycle",
        "rotate version disable enable rm restore purge",
    ),
    ("kes cluster", "Health", "status diagnose"),
    (
        "kes cluster",
        "Member",
        "add join replace remove leave promote demote transfer-leadership reset",
    ),
    (
        "kes cluster",
        "Backup and recovery",
        "snapshot recover bootstrap site essential-key",
    ),
    ("kes cluster", "Secret", "root-key unseal join-secret"),
    ("kes cluster", "Setup", "save-id upgrade migrate"),
];

/// Splits the list `Commands` in the `help` text of `command` into its groups. Subcommands without
/// a group come last, with only their names.
pub(super) fn group_commands(command: &str, help: &str) -> String {
    let groups = GROUPS
        .iter()
        .filter(|(parent, ..)| *parent == command)
        .collect::<Vec<_>>();
    if groups.is_empty() {
        return help.to_owned();
    }
    let Some(list) = help
        .split("\n\n")
        .find(|text| text.starts_with("Commands:"))
    else {
        return help.to_owned();
    };

    let mut lines = list.lines().skip(1).collect::<Vec<_>>();
    let mut sections = Vec::new();
    for (_, heading, names) in groups {
        let mut group_lines = Vec::new();
        for name in names.split(' ') {
            group_lines
                .extend(lines.extract_if(.., |line| line.split_whitespace().next() == Some(name)));
        }
        sections.push(format!("{heading} commands:\n{}", group_lines.join("\n")));
    }
    if !lines.is_empty() {
        let names = lines
            .iter()
            .filter_map(|line| line.split_whitespace().next());
        let names = names.collect::<Vec<_>>().join(", ");
        sections.push(format!(
            "Other commands, each with its own --help:\n  {names}"
        ));
    }

    help.replacen(list, &sections.join("\n\n"), 1)
}
