//! Extended attributes that are preserved in layers: file capabilities and `user.*` (xattr(7)).

use std::ffi::{CStr, CString};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// Name-value pairs, sorted by name.
pub type Attributes = Vec<(String, Vec<u8>)>;

/// Linux's size limit for a name list or a value.
const BYTES_MAX: usize = 64 << 10;

/// Reads a file's attributes. `follow` dereferences symlinks.
///
/// # Errors
/// Fails if the file does not exist. A file system without xattr support yields none.
pub fn read(path: &Path, follow: bool) -> io::Result<Attributes> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    let names = read_buffer(|buffer, size| {
        // SAFETY: the path is a C string, and the buffer has that size.
        unsafe {
            if follow {
                libc::listxattr(path.as_ptr(), buffer.cast(), size)
            } else {
                libc::llistxattr(path.as_ptr(), buffer.cast(), size)
            }
        }
    })?;

    let mut attributes = Attributes::new();
    for name in names.split_inclusive(|byte| *byte == 0).filter_map(|name| CStr::from_bytes_with_nul(name).ok()) {
        let text = name.to_string_lossy();
        if text != "security.capability" && !text.starts_with("user.") {
            continue;
        }

        let value = read_buffer(|buffer, size| {
            // SAFETY: as above; the name is a C string, too.
            unsafe {
                if follow {
                    libc::getxattr(path.as_ptr(), name.as_ptr(), buffer.cast(), size)
                } else {
                    libc::lgetxattr(path.as_ptr(), name.as_ptr(), buffer.cast(), size)
                }
            }
        })?;
        attributes.push((text.into_owned(), value));
    }

    attributes.sort();
    Ok(attributes)
}

/// Sets an attribute without following symlinks.
///
/// # Errors
/// Fails if the file system does not support this attribute.
pub fn write(path: &Path, name: &str, value: &[u8]) -> io::Result<()> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    let name = CString::new(name)?;
    // SAFETY: both are C strings, and the length is the value's.
    match unsafe { libc::lsetxattr(path.as_ptr(), name.as_ptr(), value.as_ptr().cast(), value.len(), 0) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// The overlayfs marker for an opaque directory (kernel documentation, overlayfs, "whiteouts and opaque directories").
const OPAQUE: &CStr = c"trusted.overlay.opaque";

/// Whether a directory is opaque, hiding the lower layers.
pub fn is_opaque(path: &Path) -> io::Result<bool> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    let value = read_buffer(|buffer, size| {
        // SAFETY: both are C strings, and the buffer has that size.
        unsafe { libc::lgetxattr(path.as_ptr(), OPAQUE.as_ptr(), buffer.cast(), size) }
    })?;
    Ok(value == b"y")
}

/// Removes the opaque marker.
pub fn clear_opaque(path: &Path) -> io::Result<()> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    // SAFETY: both are C strings.
    match unsafe { libc::lremovexattr(path.as_ptr(), OPAQUE.as_ptr()) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Runs an xattr call and returns its output. Empty if the attribute is missing or unsupported.
fn read_buffer(call: impl Fn(*mut u8, usize) -> isize) -> io::Result<Vec<u8>> {
    let mut buffer = [0u8; 256];
    let mut count = call(buffer.as_mut_ptr(), buffer.len());
    let mut large_buffer = Vec::new();
    if count < 0 && io::Error::last_os_error().raw_os_error() == Some(libc::ERANGE) {
        large_buffer = vec![0; BYTES_MAX];
        count = call(large_buffer.as_mut_ptr(), large_buffer.len());
    }

    let Ok(count) = usize::try_from(count) else {
        return match io::Error::last_os_error() {
            error if matches!(error.raw_os_error(), Some(libc::ENODATA | libc::ENOTSUP)) => Ok(Vec::new()),
            error => Err(error),
        };
    };

    let data = if large_buffer.is_empty() { &buffer[..] } else { &large_buffer[..] };
    Ok(data[..count].to_vec())
}
