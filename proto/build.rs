//! Compiles the protobuf files with a pure Rust compiler, so that the build does not need protoc.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = [
        "sterna/v1/worker.proto",
        "sterna/v1/admin.proto",
        "sterna/v1/raft.proto",
        "sterna/v1/transfer.proto",
    ];
    for file in files {
        println!("cargo::rerun-if-changed={file}");
    }
    let descriptors = protox::compile(files, ["."])?;
    tonic_prost_build::configure().compile_fds(descriptors)?;
    Ok(())
}
