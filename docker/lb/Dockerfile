# The load balancer's image: nginx, run by consul-template. From the project's root:
#
#   docker build -t quorate-lb:0.7.0 docker/lb
ARG NGINX=nginx:1.30.4-alpine
ARG CONSUL_TEMPLATE=hashicorp/consul-template:0.43.0

FROM ${CONSUL_TEMPLATE} AS consul-template

FROM ${NGINX}
ARG VERSION=0.7.0
LABEL org.opencontainers.image.title="Quorate load balancer" \
      org.opencontainers.image.licenses="MIT OR Apache-2.0" \
      org.opencontainers.image.version="${VERSION}"
RUN mkdir -p -m 0700 /run/quorate-lb && chown 101:101 /run/quorate-lb
COPY --from=consul-template /bin/consul-template /usr/local/bin/consul-template
COPY start apply nginx.conf consul-template.hcl upstream.ctmpl upstream-srv.conf \
     redis.conf redis-upstream /opt/quorate-lb/
ENV LB_LISTEN=8080
EXPOSE 8080
USER 101:101
# The image of nginx sets SIGQUIT, which `start` does not handle.
STOPSIGNAL SIGTERM
# Healthy means that a node is ready to serve clients.
HEALTHCHECK --interval=3s --timeout=2s --start-period=30s --retries=3 \
    CMD wget -q -O /dev/null "http://127.0.0.1:${LB_LISTEN##*:}/readyz"
ENTRYPOINT ["/bin/sh", "/opt/quorate-lb/start"]
CMD []
