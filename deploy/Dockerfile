# docker build --file deploy/Dockerfile --tag mhsm-pool-simulator .
# See docs/guides/operating/container.md. scripts/check-container builds and tests the image.
FROM debian:trixie-slim
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates etcd-server libseccomp2 openssl python3-venv tini \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --uid 10001 --no-create-home mhsm \
    && install --directory --owner mhsm --group mhsm --mode 1777 /data /certs /home/mhsm \
    && python3 -m venv /opt/mhsm
ENV PATH=/opt/mhsm/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin LANG=C.UTF-8
COPY requirements/run.txt requirements/image.txt /src/requirements/
# The files pin every package, so pip has nothing to resolve. "pip check" below confirms that.
RUN pip install --no-cache-dir --only-binary :all: --no-deps --require-hashes -r /src/requirements/run.txt -r /src/requirements/image.txt
COPY . /src
# The controller has symbolic links to these modules, which Git on Windows checks out as text files.
RUN cd /src/hsm_pool/partition/sandbox \
    && cp --remove-destination landlock.py system_calls.py ../firmware/canary.py ../../client/command_lines.py /src/fabric_controller/ \
    && pip install --no-cache-dir --no-deps --no-build-isolation /src \
    && pip check \
    && rm -rf /src
# A directory below the optional volume, where the volumes of earlier releases have their pool.
ENV MHSM_DATA_DIR=/data/pool
# The pytest option mhsm_image compares this with its own protocol.
LABEL mhsm.pytest-protocol=1
# Like /data and /certs, this directory is writable for any --user.
ENV HOME=/home/mhsm
WORKDIR /home/mhsm
USER 10001
# The gateway, REST, gRPC and the optional console.
EXPOSE 8080 8443 8451 8800
HEALTHCHECK --interval=5s --timeout=10s --start-period=120s CMD ["python", "-P", "-m", "hsm_pool.cli.container", "health"]
# tini reaps the orphaned children of a killed node agent.
ENTRYPOINT ["tini", "-s", "--"]
CMD ["python", "-P", "-m", "hsm_pool.cli.container"]
