# Publishes the rendered book on GitHub Pages. In the repository's settings, the source of Pages must be
# "GitHub Actions".
name: Book

on:
  push:
    branches: [main]
  workflow_dispatch:

# One run at a time, so that an older book cannot replace a newer one.
concurrency: book

jobs:
  build:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    permissions:
      contents: read
      pages: read
    steps:
      - uses: actions/checkout@v7
      - uses: actions/configure-pages@v6
        id: pages
      - run: scripts/mdbook.sh --install
        env:
          # The page "not found" appears at any address, so it cannot use relative links like the others.
          MDBOOK_OUTPUT__HTML__SITE_URL: ${{ steps.pages.outputs.base_path }}/
      - uses: actions/upload-pages-artifact@v5
        with:
          path: target/book/html

  publish:
    needs: build
    runs-on: ubuntu-latest
    timeout-minutes: 15
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.deployment.outputs.page_url }}
    steps:
      - uses: actions/deploy-pages@v5
        id: deployment
