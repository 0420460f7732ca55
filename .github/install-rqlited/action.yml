name: install rqlited
description: Download rqlited and set RQLITED_PATH for the tests
inputs:
  version:
    description: The rqlite release tag, or "latest". Defaults to the tested release.
    default: ""
runs:
  using: composite
  steps:
    - shell: bash
      env:
        VERSION: ${{ inputs.version }}
        GH_TOKEN: ${{ github.token }}
      run: |
        if [ "${VERSION}" = latest ]; then
          VERSION=$(gh release view --repo rqlite/rqlite --json tagName --jq .tagName)
        fi
        make rqlited ARGS="${VERSION}"
        echo "RQLITED_PATH=${PWD}/.cache/rqlited" >> "${GITHUB_ENV}"
