# docker build --file deploy/Dockerfile --tag mhsm-pool-simulator .
# See docs/guides/operating/container.md. scripts/check-container builds and tests the image with Podman.
FROM debian:bookworm-slim
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates etcd-server libseccomp2 openssl python3-venv tini \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --uid 10001 --create-home mhsm \
    && install --directory --owner mhsm --group mhsm /data /certs \
    && python3 -m venv /opt/mhsm
ENV PATH=/opt/mhsm/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin LANG=C.UTF-8
COPY requirements/run.txt /src/requirements/run.txt
RUN pip install --no-cache-dir --only-binary :all: --require-hashes --requirement /src/requirements/run.txt
COPY . /src
# The controller has symbolic links to these two modules, which Git on Windows checks out as text files.
RUN cd /src/hsm_pool/partition/sandbox \
    && cp --remove-destination landlock.py system_calls.py /src/fabric_controller/ \
    && pip install --no-cache-dir --no-deps --no-build-isolation /src \
    && rm -rf /src
# A directory below the optional volume, where the volumes of earlier releases have their pool.
ENV MHSM_DATA_DIR=/data/pool
# The pytest option mhsm_image compares this with its own protocol.
LABEL mhsm.pytest-protocol=1
USER 10001
# The gateway, REST, gRPC and the optional console.
EXPOSE 8080 8443 8451 8800
HEALTHCHECK --interval=5s --timeout=10s --start-period=120s CMD ["python", "-m", "hsm_pool.cli.container", "health"]
# tini reaps the orphaned children of a killed node agent.
ENTRYPOINT ["tini", "-s", "--"]
CMD ["python", "-m", "hsm_pool.cli.container"]
