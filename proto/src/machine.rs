//! A hash that identifies a machine. A machine-id is confidential and must be hashed before it
//! leaves the machine, see
//! <https://www.freedesktop.org/software/systemd/man/latest/machine-id.html>.

use sha2::{Digest as _, Sha256};

/// A constant text that is hashed together with the machine-id. It makes Liftlock's hash differ
/// from other programs' hashes of the same machine-id.
const HASH_PREFIX: &[u8] = b"liftlock.dev/machine\n";

/// The file with the machine-id. The id changes only when the system is installed again.
pub const MACHINE_ID: &str = "/etc/machine-id";

/// Hashes the content of [`MACHINE_ID`], and returns the hash in lower-case hexadecimal. Returns
/// `None` if the file has no machine-id yet. This is the case in a system image, where the file is
/// empty. It is also the case while the file contains `uninitialized`, before systemd has created
/// an id.
pub fn hash_machine_id(machine_id: &str) -> Option<String> {
    let id = machine_id.trim();
    let is_id = id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_id.then(|| {
        let digest = Sha256::new().chain_update(HASH_PREFIX).chain_update(id.to_ascii_lowercase()).finalize();
        hex::encode(digest)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_identifies_a_machine_without_revealing_its_machine_id() {
        let (one, other) = ("0123456789abcdef0123456789abcdef", "ffffffffffffffffffffffffffffffff");
        let marked = hash_machine_id(&format!("{one}\n")).unwrap();
        assert_eq!(Some(&marked), hash_machine_id(one).as_ref());
        assert_ne!(Some(&marked), hash_machine_id(other).as_ref());
        assert!(!marked.contains(one) && marked.len() == 64);
        assert_eq!(
            [hash_machine_id(""), hash_machine_id("uninitialized\n"), hash_machine_id("0123")],
            [None, None, None]
        );
    }
}
