# Publishes a tag created by `.ci/release prepare`. See docs/releasing.md.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

env:
  RUSTUP_TOOLCHAIN: 1.100.1

defaults:
  run:
    shell: bash # enables pipefail

jobs:
  checks:
    uses: ./.github/workflows/ci.yml

  build:
    strategy:
      matrix:
        include:
          - { runner: ubuntu-24.04, arch: amd64, target: x86_64-unknown-linux-gnu }
          - { runner: ubuntu-24.04-arm, arch: arm64, target: aarch64-unknown-linux-gnu }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v5
      - name: Check the tag against the version and changelog
        run: .ci/release notes "$GITHUB_REF_NAME"
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - name: Build the archive, and try it
        run: |
          .ci/release build binaries
          .ci/release package ${{ matrix.target }} binaries dist
          sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
          .ci/release try dist/oteld-*.tar.gz
      - name: Build the image
        run: |
          docker build -f docker/Dockerfile -t oteld:${{ matrix.arch }} .
          docker save oteld:${{ matrix.arch }} | gzip >dist/image-${{ matrix.arch }}.tar.gz
      - uses: actions/upload-artifact@v4
        with:
          name: dist-${{ matrix.arch }}
          path: dist

  publish:
    needs: [checks, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v5
        with:
          pattern: dist-*
          merge-multiple: true
          path: dist
      - name: Push the multi-platform image
        if: vars.CONTAINER_IMAGE != ''
        env:
          IMAGE: ${{ vars.CONTAINER_IMAGE }}
          REGISTRY_USER: ${{ vars.REGISTRY_USER || github.actor }}
          REGISTRY_TOKEN: ${{ secrets.REGISTRY_TOKEN || github.token }}
        run: |
          docker login "${IMAGE%%/*}" --username "$REGISTRY_USER" --password-stdin <<<"$REGISTRY_TOKEN"
          tag=$IMAGE:${GITHUB_REF_NAME#v}
          for arch in amd64 arm64; do
            docker load --input "dist/image-$arch.tar.gz"
            docker tag "oteld:$arch" "$tag-$arch"
            docker push "$tag-$arch"
          done
          docker buildx imagetools create --tag "$tag" "$tag-amd64" "$tag-arm64"
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
          LINK_BASE: ${{ github.server_url }}/${{ github.repository }}/blob/${{ github.ref_name }}
        run: |
          (cd dist && sha256sum --check -- *.sha256 && sha256sum -- *.tar.gz >SHA256SUMS)
          .ci/release notes "$GITHUB_REF_NAME" >notes.md
          flags=(--verify-tag --title "oteld ${GITHUB_REF_NAME#v}" --notes-file notes.md)
          [[ $GITHUB_REF_NAME != *-* ]] || flags+=(--prerelease)
          gh release create "$GITHUB_REF_NAME" "${flags[@]}" dist/*.tar.gz dist/SHA256SUMS
