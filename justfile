# Development tasks. CI runs the same scripts.

# List the recipes
default:
    @just --list

# Build the release binary
build:
    cargo build --release

# Build a Debian package and a tarball in target/packages; STERNA_DIST_BINARY=FILE skips the build
dist *FOLDER:
    scripts/dist {{FOLDER}}

# Format the code
fmt:
    cargo fmt --all

# Build all tests, which runs clippy as CI does
lint:
    scripts/cargo test --all-targets --no-run

# Run the tests, or those whose name contains FILTER; --full adds the exhaustive matrices
test *FILTER:
    scripts/test {{FILTER}}

# Run the unit tests, which need no database server
unit:
    scripts/cargo test --lib --bins

# Run the simulation; SEEDS=N sets the length, `SEED=7 TRACE=1 just sim seeds` traces one seed
sim *FILTER:
    SEEDS="${SEEDS:-10000}" scripts/cargo test --test sim -- --nocapture {{FILTER}}

# Run randomized migrations on real servers: `just storm SEEDS=1000`; SEED=7 replays one
storm *SET:
    env {{SET}} scripts/test random_stories

# Run all fault injection tests (takes hours), or one module: `just crash points`
crash *NAME:
    scripts/crash {{NAME}}

# Remove one safeguard at a time and check that a test fails
mutate *NAME:
    scripts/mutate {{NAME}}

# Run the demo: a verified copy on a cluster in which two processes are killed
demo:
    cargo run -- demo

# Run the checks that every change must pass
ci:
    .ci/run

# Check licenses and advisories (needs cargo-deny)
deny:
    cargo deny check

# Run the microbenchmarks, or those whose name contains FILTER
bench *FILTER:
    cargo bench --bench core --bench codec -- {{FILTER}}

# Benchmark the control plane without databases, by number of partitions, workers and voters
bench-control-plane *ARGS:
    cargo bench --bench control_plane -- {{ARGS}}

# Benchmark scaling with the number of workers, using modeled databases
bench-scaling *ARGS:
    cargo bench --bench scaling -- {{ARGS}}

# Compare Sterna with other tools on private servers (see benches/peers/README.md)
bench-peers *ARGS:
    benches/peers/run {{ARGS}}
