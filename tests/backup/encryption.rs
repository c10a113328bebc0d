//! Backups encrypted with an age key.

use test_support::oracle::assert_equal;

use super::BackupFixture;

/// A key generated with `age-keygen` for these tests only.
const SECRET_KEY: &str =
    "AGE-SECRET-KEY-1NMJ9XPJX7K8AP0HFPM9CZK65Q9QYC4R9PTRYEHU9CU55QN2JTJHSDHTT2J";
const PUBLIC_KEY: &str = "age1dkf0yclp2n5znc2s9xl99ueugjgj8qwv7uvp73cjnc2p5jyssymsf4hyxx";

#[tokio::test(flavor = "multi_thread")]
async fn restore_requires_the_secret_key() {
    let fixture = BackupFixture::new().await;
    let sealed = format!("{}?age=env:KEY", fixture.archive);
    let create = || fixture.sterna_json(&["backup", "create", &fixture.source, &sealed]);
    let public = create().env("KEY", PUBLIC_KEY).run().await;
    assert!(
        public.code == 4 && public.to_string().contains("is a public key"),
        "{public}"
    );
    let folder = fixture.dir.path().join("archive");
    assert!(!folder.exists());
    let created = create().env("KEY", SECRET_KEY).ok().await.json();
    let backup = folder.join(
        created["report"]["backup"]
            .as_str()
            .expect("the report names the backup"),
    );
    let mut folders = vec![backup];
    let mut sealed_files = 0;
    while let Some(folder) = folders.pop() {
        for path in std::fs::read_dir(folder)
            .expect("there")
            .flatten()
            .map(|entry| entry.path())
        {
            if path.is_dir() {
                folders.push(path);
            } else if !path.ends_with("manifest.json") {
                let bytes = std::fs::read(&path).expect("readable");
                assert!(
                    bytes.starts_with(b"age-encryption.org/v1"),
                    "{}",
                    path.display()
                );
                sealed_files += 1;
            }
        }
    }
    assert!(sealed_files >= 3, "two tables and the schema");
    let plain = ["backup", "create", &fixture.source, &fixture.archive];
    let plain = fixture.sterna_json(&plain).run().await;
    assert!(
        plain.code == 4 && plain.to_string().contains("ST5004"),
        "{plain}"
    );
    let copy = format!("sqlite:{}", fixture.dir.file("copy.db"));
    let without = fixture
        .sterna_json(&["restore", &fixture.archive, &copy])
        .run()
        .await;
    assert!(
        without.code == 4 && without.to_string().contains("ST5004"),
        "{without}"
    );
    fixture
        .sterna_json(&["restore", &sealed, &copy])
        .env("KEY", SECRET_KEY)
        .ok()
        .await;
    assert_equal(&fixture.source, &copy).await;
}
