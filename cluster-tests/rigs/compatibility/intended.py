"""The intended differences from the previous release. Each one needs an upgrade note in the manual."""

# Maps a regular expression for a line of the report to the reason. An entry that matches no line is an error.
INTENDED: dict[str, str] = {
    r"snapshot save first.snapshot #2: gives 1": "no file is replaced without --force",
    r"snapshot merge --dry-run first.snapshot: lacks .needed": "only the comparison of `snapshot save` has used it",
    r"merge/compare/\*: lacks .needed": "only the comparison of `snapshot save` has used it",
    r"GetKeyRotationStatus .*: lacks .RotationPeriodInDays": "the field is omitted instead of null, as in AWS",
}
