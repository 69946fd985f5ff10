//! The parts of a container image's name, such as `registry:5000/etcd:3.6.8-0@sha256:…`.

/// Returns the image name without its tag and digest, such as `registry:5000/etcd`.
pub fn repository(image: &str) -> &str {
    split(image).0
}

/// The image's tag, such as `3.6.8-0`. `None` if the name has no tag. A digest does not count as a
/// tag.
pub fn tag(image: &str) -> Option<&str> {
    split(image).1
}

fn split(image: &str) -> (&str, Option<&str>) {
    let name = image.split_once('@').map_or(image, |(name, _digest)| name);
    match name.rsplit_once(':') {
        // If a slash follows the colon, the colon introduces the registry's port, not a tag.
        Some((repository, tag)) if !tag.contains('/') => (repository, Some(tag)),
        _ => (name, None),
    }
}

/// The image of the same repository that has another tag.
pub fn with_tag(image: &str, tag: &str) -> String {
    format!("{}:{tag}", repository(image))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_tag_is_not_confused_with_a_registry_port_or_a_digest() {
        for (image, expected) in [
            ("etcd", ("etcd", None)),
            ("registry.k8s.io/etcd:3.6.8-0", ("registry.k8s.io/etcd", Some("3.6.8-0"))),
            ("mirror:5000/etcd", ("mirror:5000/etcd", None)),
            ("mirror:5000/etcd@sha256:ab", ("mirror:5000/etcd", None)),
            ("mirror:5000/k8s/etcd:3.6.8-0@sha256:ab", ("mirror:5000/k8s/etcd", Some("3.6.8-0"))),
        ] {
            assert_eq!((repository(image), tag(image)), expected, "{image}");
        }
    }
}
