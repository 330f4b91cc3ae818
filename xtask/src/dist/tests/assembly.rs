//! The files of a release.

use super::Publisher;
use crate::architecture::Architecture;

#[test]
fn parts_are_merged_and_signed_in_a_later_step() {
    let publisher = Publisher::new();
    let host = Architecture::host().unwrap();
    let other = Architecture::ALL.into_iter().find(|architecture| *architecture != host).unwrap();
    let program = publisher.program("0.3.0-rc.1");
    publisher.dist(&format!("{program} --target client-windows-x86_64=./ours.pub --out ./a")).unwrap();
    // The part of another machine: the same packages under the names of its architecture.
    publisher.sh(&format!(
        "test ! -e a/SHA256SUMS.sig; mkdir b; cd a; rename='s/{host}/{other}/; s/{}/{}/'
         for file in *.gz *.deb *.rpm *.md install.sh; do cp $file ../b/$(echo $file | sed \"$rename\"); done
         sed \"$rename\" release.json >../b/release.json; cd ../b; sha256sum * >../sums; mv ../sums SHA256SUMS",
        host.debian(),
        other.debian()
    ));
    publisher.dist("--merge ./a --merge ./b --key ./ours --out ./a").unwrap();
    let verified = publisher.sh("cd a; openssl dgst -sha256 -verify ../ours.pub -signature SHA256SUMS.sig SHA256SUMS
         LC_ALL=C sha256sum --check SHA256SUMS; ls | wc -l; grep -c '\"glibc\"' release.json");
    let expected = "Verified OK
corten-0.3.0-rc.1-1.aarch64.rpm: OK
corten-0.3.0-rc.1-1.x86_64.rpm: OK
corten-0.3.0-rc.1-linux-aarch64.tar.gz: OK
corten-0.3.0-rc.1-linux-x86_64.tar.gz: OK
corten-client-0.3.0-rc.1-windows-x86_64.exe: OK
corten_0.3.0-rc.1_amd64.deb: OK
corten_0.3.0-rc.1_arm64.deb: OK
install.sh: OK
release.json: OK
sbom.cdx.json: OK
third-party-licenses.md: OK
13
2
";
    assert_eq!(verified, expected);
}

#[test]
fn a_refused_build_leaves_the_previous_release() {
    let publisher = Publisher::new();
    let host = Architecture::host().unwrap();
    let other = Architecture::ALL.into_iter().find(|architecture| *architecture != host).unwrap();
    publisher.release("0.3.0");
    publisher.release("0.4.0");
    publisher.sh("openssl genpkey -algorithm ED25519 -out ed25519; cp -r 0.4.0 damaged; echo >>damaged/install.sh");
    let before = publisher.sh("ls -A . 0.3.0; cat 0.3.0/SHA256SUMS");
    for (options, refusal) in [
        (format!("--target {host}=./corten-0.4.0 --glibc 2.1"), "and must run with 2.1"),
        (format!("--target {other}=./corten-0.4.0"), &format!("not for {other}")),
        (format!("--target {host}=./ours.pub"), "cannot package"),
        ("--merge ./0.4.0 --key ./ed25519".to_owned(), "is not an ECDSA P-256 private key"),
        ("--merge ./0.4.0 --key ./ours.pub".to_owned(), "is not an ECDSA P-256 private key"),
        ("--merge ./0.4.0 --merge ./0.3.0".to_owned(), "the servers are of 0.4.0 (abc) and of 0.3.0 (abc)"),
        ("--merge ./0.4.0 --merge ./0.4.0".to_owned(), "two servers"),
        ("--merge ./damaged".to_owned(), "install.sh does not match SHA256SUMS"),
    ] {
        let error = format!("{:#}", publisher.dist(&format!("{options} --out ./0.3.0")).unwrap_err());
        assert!(error.contains(refusal), "{options}: {error}");
    }
    let error = publisher.dist("--merge ./0.4.0 --out ./").unwrap_err().to_string();
    assert!(error.contains("which is not part of a release"), "{error}");
    assert_eq!(publisher.sh("ls -A . 0.3.0; cat 0.3.0/SHA256SUMS"), before);
}
