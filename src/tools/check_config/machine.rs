//! Predicts the error of a system call without making it: whether this process could create a given file, or listen on
//! a given address.

use std::ffi::CString;
use std::fs;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, absolute};

/// The bit of `CAP_NET_BIND_SERVICE` in a capability set.
const CAP_NET_BIND_SERVICE: u64 = 1 << 10;

fn fail_with_errno(code: i32) -> io::Result<()> {
    Err(io::Error::from_raw_os_error(code))
}

fn check_access(path: &Path, mode: i32) -> io::Result<()> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    // SAFETY: the path is NUL-terminated, and outlives the call.
    match unsafe { libc::faccessat(libc::AT_FDCWD, path.as_ptr(), mode, libc::AT_EACCESS) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Whether files can be created in a directory, after creating it and its parents where they are missing.
pub fn can_use_directory(path: &Path) -> io::Result<()> {
    for ancestor in absolute(Path::new(".").join(path))?.ancestors() {
        return match fs::metadata(ancestor) {
            Ok(found) if found.is_dir() => check_access(ancestor, libc::W_OK | libc::X_OK),
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            Err(_) if !ancestor.is_symlink() => continue,
            // A file, or a dangling link.
            _ => fail_with_errno(libc::EEXIST),
        };
    }
    fail_with_errno(libc::ENOENT)
}

/// Whether a file can be opened for writing, or created. `created` is a directory that start-up creates first, and is
/// treated as existing.
pub fn can_write_file(path: &Path, created: Option<&Path>) -> io::Result<()> {
    match fs::metadata(path) {
        Ok(found) if found.is_dir() => fail_with_errno(libc::EISDIR),
        Ok(_) => check_access(path, libc::W_OK),
        Err(error) if error.kind() == ErrorKind::NotFound => can_create_file(path, created),
        Err(error) => Err(error),
    }
}

fn can_create_file(path: &Path, created: Option<&Path>) -> io::Result<()> {
    let path = absolute(path)?;
    let parent = path.parent().unwrap_or(&path);
    let created = created.and_then(|created| absolute(created).ok());
    match !parent.exists() && created.is_some_and(|created| created.starts_with(parent)) {
        true => Ok(()),
        false => check_access(parent, libc::W_OK | libc::X_OK),
    }
}

/// Whether a Unix socket can be bound. An existing socket file is not an error: it either belongs to the running node,
/// or is stale and will be replaced.
pub fn can_create_socket(path: &Path, created: &Path) -> io::Result<()> {
    if std::os::unix::net::SocketAddr::from_pathname(path).is_err() {
        return Err(io::Error::other("the path is too long"));
    }
    match fs::symlink_metadata(path) {
        Ok(found) if !found.file_type().is_socket() => fail_with_errno(libc::EADDRINUSE),
        _ => can_create_file(path, Some(created)),
    }
}

/// Resolves a host given in the syntax of the `bind` setting.
pub fn resolve(host: &str, port: u16) -> io::Result<SocketAddr> {
    let host = match host {
        "*" => "0.0.0.0",
        "::*" => "::",
        host => host,
    };
    let mut addresses = (host, port).to_socket_addrs()?;
    addresses.next().ok_or(ErrorKind::AddrNotAvailable.into())
}

/// Whether this process could bind `address`, assuming that it is not already in use.
pub fn can_listen(address: SocketAddr) -> io::Result<()> {
    let ip = address.ip().to_canonical();
    let family = if ip.is_ipv4() { "ipv4" } else { "ipv6" };
    let is_local = ip.is_unspecified()
        || (ip.is_ipv4() && ip.is_loopback())
        || read_net_sysctl(&format!("{family}/ip_nonlocal_bind")) == Some(1)
        // If the interfaces cannot be listed, assume that the address is local.
        || interface_addresses().is_none_or(|all| all.contains(&ip));
    if !is_local {
        return fail_with_errno(libc::EADDRNOTAVAIL);
    }
    let first_free = read_net_sysctl("ipv4/ip_unprivileged_port_start").unwrap_or(0);
    let is_unprivileged =
        || effective_capabilities().is_some_and(|set| set & CAP_NET_BIND_SERVICE == 0);
    match address.port() < first_free && is_unprivileged() {
        true => fail_with_errno(libc::EACCES),
        false => Ok(()),
    }
}

fn read_net_sysctl(name: &str) -> Option<u16> {
    let text = fs::read_to_string(format!("/proc/sys/net/{name}")).ok()?;
    text.trim().parse().ok()
}

/// The effective capabilities of this process.
fn effective_capabilities() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let set = status
        .lines()
        .find_map(|line| line.strip_prefix("CapEff:"))?;
    u64::from_str_radix(set.trim(), 16).ok()
}

fn interface_addresses() -> Option<Vec<IpAddr>> {
    let (mut first, mut found) = (std::ptr::null_mut(), Vec::new());
    // SAFETY: getifaddrs returns a linked list that is valid until freeifaddrs. Each address is null, or points to the
    // `sockaddr` type that matches its `sa_family`.
    unsafe {
        if libc::getifaddrs(&mut first) != 0 {
            return None;
        }
        let mut next = first;
        while let Some(interface) = next.as_ref() {
            let address = interface.ifa_addr;
            match address.as_ref().map(|one| i32::from(one.sa_family)) {
                Some(libc::AF_INET) => {
                    let address = address.cast::<libc::sockaddr_in>().read_unaligned();
                    found.push(address.sin_addr.s_addr.to_ne_bytes().into());
                }
                Some(libc::AF_INET6) => {
                    let address = address.cast::<libc::sockaddr_in6>().read_unaligned();
                    found.push(address.sin6_addr.s6_addr.into());
                }
                _ => {}
            }
            next = interface.ifa_next;
        }
        libc::freeifaddrs(first);
    }
    Some(found)
}
