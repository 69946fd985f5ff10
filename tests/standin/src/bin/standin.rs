//! One binary for all fake programs on a stand-in node, such as the fake kubeadm. The name under
//! which the binary is invoked decides which program runs.

fn main() -> std::process::ExitCode {
    liftlock_standin::programs::main()
}
