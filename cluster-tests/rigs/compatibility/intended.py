"""The intended differences from the previous release. Each one needs an upgrade note in the manual."""

# Maps a regular expression for a line of the report to the reason. An entry that matches no line is an error.
INTENDED: dict[str, str] = {
    r"key (version )?purge (five|one 1): gives 1": "a purge needs --yes without a terminal",
    r"key rm unused at a terminal: gives 1": "a declined question exits with 1",
}
