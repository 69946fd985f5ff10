name: tag
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  release:
    # The checks take longer than a hosted runner allows, and the keys stay on this machine.
    runs-on: [self-hosted, linux, x64]
    environment: release
    timeout-minutes: 2880
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: .ci/run
      - run: .ci/release
      - run: deploy/release --address "$ADDRESS" --ssh-key "$SSH_KEY" --gpg-key "$GPG_KEY" --from target/checked target/published
        env:
          ADDRESS: ${{ vars.RELEASE_ADDRESS }}
          SSH_KEY: ${{ vars.RELEASE_SSH_KEY }}
          GPG_KEY: ${{ vars.RELEASE_GPG_KEY }}
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ github.ref_name }}
          path: target/published
