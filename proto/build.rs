//! Compiles the protobuf files with a pure Rust compiler, so that the build does not need protoc.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = [
        "sterna/cluster/v1/worker.proto",
        "sterna/cluster/v1/admin.proto",
        "sterna/cluster/v1/raft.proto",
    ];
    for file in files {
        println!("cargo::rerun-if-changed={file}");
    }
    let descriptors = protox::compile(files, ["."])?;
    let mut paths = Vec::new();
    for file in &descriptors.file {
        for service in &file.service {
            let prefix = format!("/{}.{}", file.package(), service.name());
            paths.extend(
                service
                    .method
                    .iter()
                    .map(|method| format!("{prefix}/{}", method.name())),
            );
        }
    }
    std::fs::write(
        std::env::var("OUT_DIR")? + "/method_paths.rs",
        format!("&{paths:?}"),
    )?;
    tonic_prost_build::configure().compile_fds(descriptors)?;
    Ok(())
}
