//! Searches the memory of a server. Needs root, because servers forbid tracing.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use super::files::contains_bytes;

const PAGE_BYTES: usize = 4096;

/// Number of pages that are examined at a time.
const CHUNK_PAGES: usize = 256;

/// Returns how many of the 32-byte `secrets` are in the writable memory of the process `pid`. Looks for their second
/// halves, because the allocator overwrites the start of a freed block.
pub(crate) fn count_in_memory(pid: u32, secrets: &[Vec<u8>]) -> usize {
    let open = |name| File::open(format!("/proc/{pid}/{name}")).expect("access to the process");
    let (memory, page_map) = (open("mem"), open("pagemap"));
    let mut missing = secrets
        .iter()
        .map(|secret| &secret[16..])
        .collect::<Vec<_>>();

    for (start, end) in writable_ranges(pid) {
        for address in (start..end).step_by(CHUNK_PAGES * PAGE_BYTES) {
            let length = (end - address).min(CHUNK_PAGES * PAGE_BYTES);

            // Skip the allocator's reserve. The map has 8 bytes for each page, whose two highest bits show its use.
            let mut entries = vec![0; length / PAGE_BYTES * 8];
            page_map
                .read_at(&mut entries, (address / PAGE_BYTES * 8) as u64)
                .expect("the map of pages");
            if entries.chunks(8).all(|entry| entry[7] >> 6 == 0) {
                continue;
            }

            // The read fails if the process has released the range in the meantime.
            let mut content = vec![0; length];
            if memory.read_exact_at(&mut content, address as u64).is_ok() {
                missing.retain(|secret| !contains_bytes(&content, secret));
            }
        }
    }
    secrets.len() - missing.len()
}

fn writable_ranges(pid: u32) -> Vec<(usize, usize)> {
    let maps = std::fs::read_to_string(format!("/proc/{pid}/maps")).expect("the mappings");
    let address = |text| usize::from_str_radix(text, 16).expect("an address");
    maps.lines()
        .filter_map(|line| line.split_once(" rw")?.0.split_once('-'))
        .map(|(start, end)| (address(start), address(end)))
        .collect()
}
