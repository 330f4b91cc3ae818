name: Toolchain
description: Installs the version of Rust that Cargo.toml names, and frees disk space for the build

runs:
  using: composite
  steps:
    - shell: bash
      run: |
        version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
        rustup toolchain install "$version" --profile minimal --component clippy,llvm-tools,rustfmt,rust-src
        rustup default "$version"
        sudo rm -rf /usr/local/lib/android /usr/share/dotnet
