FROM busybox:latest
COPY --chmod=755 rows /www/cgi-bin/rows
STOPSIGNAL SIGKILL
CMD ["httpd", "-f", "-p", "8080", "-h", "/www"]
