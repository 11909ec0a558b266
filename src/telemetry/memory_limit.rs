//! Determines how much memory this process may use.

use std::path::Path;

/// Returns the lowest limit of the machine and of this process's control groups in bytes, or `None` if none is known.
pub fn memory_limit() -> Option<u64> {
    lowest_limit(|path| std::fs::read_to_string(path).unwrap_or_default())
}

/// Finds the lowest limit. `read` returns the content of a file, which is empty if the file can't be read.
fn lowest_limit(read: impl Fn(&Path) -> String) -> Option<u64> {
    let groups = read(Path::new("/proc/self/cgroup"));
    let own = groups.lines().find_map(|line| line.strip_prefix("0::/"));
    let root = Path::new("/sys/fs/cgroup");
    let version_2 = Path::new(own.unwrap_or_default())
        .ancestors()
        .map(|group| root.join(group).join("memory.max"));
    let files = version_2.chain([root.join("memory/memory.limit_in_bytes")]);
    let of_groups = files.filter_map(|file| read(&file).trim().parse().ok());
    let of_machine = read(Path::new("/proc/meminfo")).lines().find_map(|line| {
        let kib = line.strip_prefix("MemTotal:")?.split_whitespace().next()?;
        kib.parse::<u64>().ok()?.checked_mul(1024)
    });
    of_groups.chain(of_machine).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_of_a_parent_group_applies() {
        for (of_parent, expected) in [("1000\n", 1000), ("max\n", 4096)] {
            let read = |path: &Path| match path.to_str().expect("text") {
                "/proc/self/cgroup" => "0::/pods/kes\n",
                "/proc/meminfo" => "MemTotal:       4 kB\n",
                "/sys/fs/cgroup/pods/kes/memory.max" => "max\n",
                "/sys/fs/cgroup/pods/memory.max" => of_parent,
                _ => "",
            };
            assert_eq!(lowest_limit(|path| read(path).to_owned()), Some(expected));
        }
    }
}
