# From the root of the repository: docker build -f packaging/Dockerfile -t chinwag .
FROM rust:1.100-slim-trixie AS build
WORKDIR /src
COPY . .
RUN cargo install --path crates/cli --root /installed

# The image for check-job.yaml, built with `--target check`. BuildKit skips these two stages otherwise.
FROM rust:1.100-slim-trixie AS build-check
WORKDIR /src
COPY . .
RUN cargo install --path models/large/check-all --root /installed \
  && cargo install --path tools/simulator --root /installed

FROM debian:trixie-slim AS check
COPY --from=build-check /installed/bin/ /usr/bin/
USER 10001:10001
WORKDIR /tmp

FROM debian:trixie-slim
COPY --from=build /installed/bin/chinwag /usr/bin/chinwag
COPY packaging/start.sh packaging/healthy.sh packaging/keys.sh /usr/libexec/chinwag/
COPY LICENSE-APACHE LICENSE-MIT /usr/share/doc/chinwag/
RUN useradd --uid 10001 --user-group --home-dir /var/lib/chinwag chinwag \
  && install --directory --owner chinwag --group chinwag --mode 700 /var/lib/chinwag
USER 10001:10001
WORKDIR /var/lib/chinwag
VOLUME /var/lib/chinwag
EXPOSE 4001/udp 8080/tcp 9464/tcp
ENV CHINWAG_LOG_FORMAT=json CHINWAG_CONFIG=/etc/chinwag/cluster.toml
# `restore` needs temporary files, and the root file system can be read-only.
ENV TMPDIR=/var/lib/chinwag
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/libexec/chinwag/start.sh"]
