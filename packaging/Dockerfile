# From the root of the repository: docker build -f packaging/Dockerfile -t chinwag .
FROM rust:1.95-slim-trixie AS build
WORKDIR /src
COPY . .
RUN cargo build --locked --release --package chinwag-cli --no-default-features

FROM debian:trixie-slim
COPY --from=build /src/target/release/chinwag /usr/bin/chinwag
COPY packaging/start.sh packaging/healthy.sh /usr/libexec/chinwag/
RUN useradd --system --uid 10001 --home-dir /var/lib/chinwag --create-home chinwag \
  && install --directory --owner 10001 --mode 700 /etc/chinwag-ring
USER 10001:10001
VOLUME /var/lib/chinwag
EXPOSE 4001/udp 9464/tcp
# The configuration and the keys are for clients, for example `docker exec NAME chinwag status`.
ENV CHINWAG_LOG_FORMAT=json CHINWAG_CONFIG=/etc/chinwag/cluster.toml CHINWAG_KEYS=/etc/chinwag-ring/ring
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/libexec/chinwag/start.sh"]
