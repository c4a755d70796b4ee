# docker build -t kontiki .
# docker run -p 127.0.0.1:6379:7001 -e KONTIKI_LISTEN=0.0.0.0:7001 -e KONTIKI_REQUIREPASS=... kontiki

FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo build --locked --profile dist --bin kontiki

# The Helm chart's preStop hook needs bash.
FROM debian:bookworm-slim
# The CA certificates are for backups to S3.
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --uid 10001 --user-group --home-dir /var/lib/kontiki kontiki \
    && install -d -m 0700 -o kontiki -g kontiki /var/lib/kontiki
COPY --from=build /src/target/dist/kontiki /usr/local/bin/kontiki
USER 10001:10001
WORKDIR /var/lib/kontiki
VOLUME /var/lib/kontiki
# Redis, gRPC, the cluster port and HTTP, for `listen = "0.0.0.0:7001"`.
EXPOSE 7001 7101 7161 7201
ENTRYPOINT ["kontiki"]
CMD ["node"]
