name: Toolchain
description: Installs the versions of Rust and Node.js that the manifests name, and frees disk space for the build

runs:
  using: composite
  steps:
    - uses: actions/setup-node@v4
      with:
        node-version-file: front/dashboard/web/package.json
    - shell: bash
      run: |
        version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
        rustup toolchain install "$version" --profile minimal --component clippy,llvm-tools,rustfmt,rust-src
        rustup default "$version"
        sudo rm -rf /usr/local/lib/android /usr/share/dotnet
