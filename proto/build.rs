//! Generates the messages and services with protox, so that the build needs no protoc.

#![expect(clippy::disallowed_methods, reason = "a build script writes generated files")]

use std::error::Error;
use std::path::{Path, PathBuf};
use std::{env, fs};

use prost::Message;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=build.rs");
    for dir in ["liftlock", "etcd", "cri"] {
        println!("cargo:rerun-if-changed={dir}");
    }
    let out = PathBuf::from(env::var("OUT_DIR")?);

    let own = protox::compile(["liftlock/v1/network.proto", "liftlock/v1/operator.proto"], ["."])?;
    fs::write(out.join("liftlock.v1.bin"), own.encode_to_vec())?;
    // `NodeFacts` is by far the largest variant of `AgentMessage`. Without this box, every
    // `AgentMessage` would take that much memory.
    let own_messages = tonic_prost_build::configure().boxed(".liftlock.v1.AgentMessage.message.facts");
    // These messages contain secrets, so do not derive `Debug` for them. lib.rs has implementations
    // of `Debug` that hide the secrets.
    let secret = [".liftlock.v1.Invitation", ".liftlock.v1.OpenSession"];
    own_messages
        .btree_map(".")
        .skip_debug(secret)
        .codec_path("crate::codec::SmallBuffers")
        .compile_fds(own)?;

    let alpha = runtime_v1alpha2(&out)?;
    for file in [Path::new("etcd/rpc.proto"), Path::new("cri/runtime.proto"), &alpha] {
        let include = file.parent().ok_or("a proto file has a folder")?;
        let set = protox::compile([file], [include])?;
        // A stand-in runtime need not answer every call.
        let is_cri = !file.starts_with("etcd");
        tonic_prost_build::configure().generate_default_stubs(is_cri).compile_fds(set)?;
    }

    // This file has the same package as `etcd/rpc.proto`, so its code needs a folder of its own.
    let store = out.join("store");
    fs::create_dir_all(&store)?;
    let set = protox::compile(["etcd/store.proto"], ["etcd"])?;
    tonic_prost_build::configure().build_server(false).out_dir(store).compile_fds(set)?;
    Ok(())
}

/// Generates the `.proto` file of CRI v1alpha2 from the file of CRI v1, and returns its path. Both
/// versions have the same fields and field numbers. Kubernetes 1.26 removed v1alpha2.
fn runtime_v1alpha2(out: &Path) -> Result<PathBuf, Box<dyn Error>> {
    let v1 = fs::read_to_string("cri/runtime.proto")?;
    let dir = out.join("cri-v1alpha2");
    fs::create_dir_all(&dir)?;
    let path = dir.join("runtime_v1alpha2.proto");
    fs::write(&path, v1.replace("package runtime.v1;", "package runtime.v1alpha2;"))?;
    Ok(path)
}
