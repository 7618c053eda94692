# docker build --tag quorate --build-arg QUORATE_BUILD_COMMIT=$(git rev-parse --short=10 HEAD) .
# docker run --publish 127.0.0.1:6379:6379 --volume quorate:/data --env QUORATE_REQUIREPASS=PASSWORD quorate
FROM rust:1-bookworm AS build
WORKDIR /source
COPY . .
# For `quorate --version`: the build context has no .git.
ARG QUORATE_BUILD_COMMIT
RUN cargo build --release --locked --bin quorate

FROM debian:bookworm-slim
# Backups to S3 trust the system's certificate authorities.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates \
    && rm --recursive /var/lib/apt/lists/* \
    && useradd --system --user-group --no-create-home quorate \
    && install --directory --owner quorate --group quorate --mode 700 /data
COPY --from=build /source/target/release/quorate /usr/local/bin/quorate
USER quorate
VOLUME /data
ENV QUORATE_DATA=/data QUORATE_LOG_FORMAT=json
# Clients, peers, and HTTP (dashboard, metrics, health).
EXPOSE 6379 7379 9121
# The node listens on all container interfaces. Without a password it refuses every client outside the
# container, also the host's, unless QUORATE_PROTECTED_MODE=no is set.
ENTRYPOINT ["quorate"]
CMD ["serve", "--listen", "0.0.0.0:6379", "--http", "0.0.0.0:9121"]
