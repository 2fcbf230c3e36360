FROM busybox:1.37
COPY site /www
CMD ["httpd", "-f", "-p", "8080", "-h", "/www"]
