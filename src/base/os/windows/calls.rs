//! Safe wrappers of the calls of Windows that the standard library lacks.
//!
//! A new file usually inherits the access rules (ACL) of its directory. Changing them afterwards
//! would be too late, because another user could already have opened the file.

#![expect(
    unsafe_code,
    reason = "only these calls create a file together with its access rules"
)]

use std::ffi::{OsString, c_void};
use std::fs::File;
use std::io;
use std::os::windows::ffi::OsStrExt as _;
use std::os::windows::io::{AsRawHandle as _, FromRawHandle as _, OwnedHandle};
use std::path::{Component, Path, Prefix};
use std::ptr::null_mut;
use std::time::Duration;

use windows_sys::Win32::Foundation::{GENERIC_WRITE, INVALID_HANDLE_VALUE, LocalFree};
use windows_sys::Win32::Security::Authorization::{
    ConvertSidToStringSidW, ConvertStringSecurityDescriptorToSecurityDescriptorW, SDDL_REVISION_1,
};
use windows_sys::Win32::Security::{
    DACL_SECURITY_INFORMATION, GetFileSecurityW, GetTokenInformation, SECURITY_ATTRIBUTES,
    SetKernelObjectSecurity, TOKEN_QUERY, TOKEN_USER, TokenUser,
};
use windows_sys::Win32::Storage::FileSystem::{
    CREATE_NEW, CreateDirectoryW, CreateFileW, FILE_ATTRIBUTE_NORMAL, FILE_FLAG_OPEN_REPARSE_POINT,
    FILE_READ_ATTRIBUTES, FILE_SHARE_DELETE, FILE_SHARE_READ, FILE_SHARE_WRITE,
    MOVEFILE_WRITE_THROUGH, MoveFileExW, READ_CONTROL, WRITE_DAC,
};
use windows_sys::Win32::System::SystemInformation::GetTickCount64;
use windows_sys::Win32::System::Threading::{GetCurrentProcess, OpenProcessToken};

use super::check_file_name;

/// Size of a buffer for any security descriptor or user ID. An ACL has at most 64 KiB.
const BUFFER_BYTES: u32 = 128 << 10;

pub fn time_since_boot() -> Duration {
    // SAFETY: The function has no preconditions.
    Duration::from_millis(unsafe { GetTickCount64() })
}

/// Creates a file for writing that only this user can open.
pub(super) fn create_private_file(path: &Path) -> io::Result<File> {
    let path = verbatim(path)?;
    let descriptor = private_descriptor("")?;

    // SAFETY: The path ends with a zero, and the descriptor outlives the call.
    let handle = unsafe {
        CreateFileW(
            path.as_ptr(),
            GENERIC_WRITE | FILE_READ_ATTRIBUTES | READ_CONTROL | WRITE_DAC,
            FILE_SHARE_READ | FILE_SHARE_WRITE | FILE_SHARE_DELETE,
            &attributes(&descriptor),
            CREATE_NEW,
            FILE_ATTRIBUTE_NORMAL | FILE_FLAG_OPEN_REPARSE_POINT,
            null_mut(),
        )
    };
    check(i32::from(handle != INVALID_HANDLE_VALUE))?;
    // SAFETY: The handle is open, and has no other owner.
    Ok(unsafe { File::from_raw_handle(handle) })
}

/// Creates a directory that only this user can open. Its files inherit its access rules.
pub fn create_private_directory(path: &Path) -> io::Result<()> {
    let path = verbatim(path)?;
    let descriptor = private_descriptor("OICI")?;
    // SAFETY: The path ends with a zero, and the descriptor outlives the call.
    check(unsafe { CreateDirectoryW(path.as_ptr(), &attributes(&descriptor)) })
}

/// Gives `file` the access rules of the file at `model`, but not its owner. `file` must be from
/// [`create_private_file`].
pub fn copy_access(model: &Path, file: &File) -> io::Result<()> {
    let model = verbatim(model)?;
    let mut buffer = aligned_buffer();
    let descriptor = buffer.as_mut_ptr().cast();
    let rules = DACL_SECURITY_INFORMATION;

    // SAFETY: The path ends with a zero, and the buffer has the given size.
    check(unsafe { GetFileSecurityW(model.as_ptr(), rules, descriptor, BUFFER_BYTES, &mut 0) })?;
    // SAFETY: The handle is open, and the previous call has written a descriptor.
    check(unsafe { SetKernelObjectSecurity(file.as_raw_handle(), rules, descriptor) })
}

/// Renames a file, and fails if `to` exists.
pub(super) fn rename_without_replacing(from: &Path, to: &Path) -> io::Result<()> {
    let from = verbatim(from)?;
    let to = verbatim(to)?;
    // SAFETY: Both paths end with a zero.
    check(unsafe { MoveFileExW(from.as_ptr(), to.as_ptr(), MOVEFILE_WRITE_THROUGH) })
}

/// Memory that Windows has allocated for a result.
struct Allocation(*mut c_void);

impl Drop for Allocation {
    fn drop(&mut self) {
        // SAFETY: The pointer is null or from `LocalAlloc`, and is freed only here.
        unsafe { LocalFree(self.0) };
    }
}

/// Returns a security descriptor that makes this user the owner, and gives no other user a right.
/// `inheritance` has the SDDL flags of the rule: with `OICI`, files and subdirectories inherit it.
fn private_descriptor(inheritance: &str) -> io::Result<Allocation> {
    let user = user_id()?;
    // In the Security Descriptor Definition Language (SDDL), `O:` names the owner, `D:P` starts
    // rules that inherit nothing from the directory, and `(A;…;FA;;;USER)` allows full access.
    let text = format!("O:{user}D:P(A;{inheritance};FA;;;{user})\0");
    let text = text.encode_utf16().collect::<Vec<_>>();

    let mut descriptor = Allocation(null_mut());
    // SAFETY: The text ends with a zero, and the size of the result may be left out.
    check(unsafe {
        ConvertStringSecurityDescriptorToSecurityDescriptorW(
            text.as_ptr(),
            SDDL_REVISION_1,
            &mut descriptor.0,
            null_mut(),
        )
    })?;
    Ok(descriptor)
}

fn attributes(descriptor: &Allocation) -> SECURITY_ATTRIBUTES {
    SECURITY_ATTRIBUTES {
        nLength: u32::try_from(size_of::<SECURITY_ATTRIBUTES>()).unwrap_or_default(),
        lpSecurityDescriptor: descriptor.0,
        bInheritHandle: 0,
    }
}

/// Returns the SID of this process's user. The default owner would not do: in an elevated
/// process, that is the group of all administrators.
fn user_id() -> io::Result<String> {
    let mut token = null_mut();
    // SAFETY: The handle of the current process is always valid.
    check(unsafe { OpenProcessToken(GetCurrentProcess(), TOKEN_QUERY, &mut token) })?;
    // SAFETY: The handle is open, and has no other owner.
    let token = unsafe { OwnedHandle::from_raw_handle(token) };

    let mut buffer = aligned_buffer();
    let user = buffer.as_mut_ptr().cast::<TOKEN_USER>();
    // SAFETY: The buffer has the given size.
    check(unsafe {
        GetTokenInformation(
            token.as_raw_handle(),
            TokenUser,
            user.cast(),
            BUFFER_BYTES,
            &mut 0,
        )
    })?;

    let mut text = null_mut();
    // SAFETY: The previous call has written a `TOKEN_USER`, whose SID is in the same buffer.
    check(unsafe { ConvertSidToStringSidW((*user).User.Sid, &mut text) })?;
    // Free the text when this function returns.
    let _text = Allocation(text.cast());
    // SAFETY: The text ends with a zero, and nothing after it is read.
    let units = (0..)
        .map(|index| unsafe { *text.add(index) })
        .take_while(|unit| *unit != 0)
        .collect::<Vec<_>>();
    Ok(String::from_utf16_lossy(&units))
}

/// Returns [`BUFFER_BYTES`] of memory. Its elements are `u64`, so that it is aligned for pointers.
fn aligned_buffer() -> Vec<u64> {
    vec![0; BUFFER_BYTES as usize / size_of::<u64>()]
}

/// Encodes `path` with a zero at its end, in the form that may exceed 260 characters.
fn verbatim(path: &Path) -> io::Result<Vec<u16>> {
    check_file_name(path)?;
    let path = std::path::absolute(path)?;
    let prefix = path.components().next().and_then(|first| match first {
        Component::Prefix(prefix) => Some(prefix.kind()),
        _ => None,
    });

    // `C:\dir` becomes `\\?\C:\dir`. `\\server\share` becomes `\\?\UNC\server\share`, for which its
    // first backslash is skipped.
    let (start, skipped) = match prefix {
        Some(Prefix::Disk(_)) => (r"\\?\", 0),
        Some(Prefix::UNC(..)) => (r"\\?\UNC", 1),
        _ => ("", 0),
    };
    let mut units = OsString::from(start).encode_wide().collect::<Vec<_>>();
    units.extend(path.as_os_str().encode_wide().skip(skipped));
    if units.contains(&0) {
        return Err(io::ErrorKind::InvalidFilename.into());
    }

    units.push(0);
    Ok(units)
}

/// Converts the result of a call that returns 0 on failure.
fn check(result: i32) -> io::Result<()> {
    match result {
        0 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}
