//! Benchmarks the worker's row codecs: decoding and encoding of COPY text, and encoding of LOAD
//! DATA text.
//!
//! `cargo bench --workspace --bench codec [FILTER]`

use std::hint::black_box;
use std::sync::Arc;

use common::row::batch::RowBatch;
use connector_mysql::load::infile_encoder;
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use futures::StreamExt;
use worker::bench::{CopyCodec, CopyField, TextCopyEncoder, decode_row};

/// Size of one chunk sent to the server, in bytes.
const CHUNK_BYTES: usize = 256 << 10;

criterion_group!(codec, copy, load_data);
criterion_main!(codec);

/// Returns sysbench-like rows in COPY text format.
fn sysbench_lines() -> Vec<String> {
    let (c, pad) = ("c".repeat(120), "p".repeat(60));
    let line = |n: u32| format!("{n}\t{}\t{c}\t{pad}", n ^ 77);
    (0..5_000).map(line).collect()
}

fn sysbench_fields(shape: CopyCodec) -> Vec<CopyField> {
    let field = |name: &str| CopyField {
        name: name.to_owned(),
        shape,
    };
    ["id", "k", "c", "pad"].map(field).into()
}

fn decode_lines(lines: &[String], fields: &[CopyField]) -> RowBatch {
    let mut batch = RowBatch::new(fields.len());
    for line in lines {
        decode_row("t", fields, line.as_bytes(), &mut batch).expect("rows of COPY");
    }
    batch
}

fn copy(criterion: &mut Criterion) {
    let lines = sysbench_lines();
    let mut group = criterion.benchmark_group("copy");
    group.throughput(Throughput::Elements(lines.len() as u64));
    for (name, shape) in [("as it is", CopyCodec::Escaped), ("text", CopyCodec::Text)] {
        let fields = sysbench_fields(shape);
        group.bench_function(format!("decode, {name}"), |b| {
            b.iter(|| black_box(decode_lines(&lines, &fields)));
        });
        let batch = decode_lines(&lines, &fields);
        group.bench_function(format!("encode, {name}"), |b| {
            b.iter(|| {
                let mut encoder = TextCopyEncoder::new("t", &fields, &batch);
                let mut chunk = Vec::new();
                loop {
                    chunk.clear();
                    encoder
                        .fill(&mut chunk, CHUNK_BYTES)
                        .expect("the cells can be encoded");
                    if black_box(&chunk).is_empty() {
                        break;
                    }
                }
            });
        });
    }
    group.finish();
}

fn load_data(criterion: &mut Criterion) {
    let lines = sysbench_lines();
    let batch = Arc::new(decode_lines(&lines, &sysbench_fields(CopyCodec::Text)));
    let mut group = criterion.benchmark_group("load data");
    group.throughput(Throughput::Elements(lines.len() as u64));
    group.bench_function("encode", |b| {
        b.iter(|| {
            let chunks = infile_encoder::stream(Arc::clone(&batch)).collect::<Vec<_>>();
            black_box(futures::executor::block_on(chunks)).len()
        });
    });
    group.finish();
}
