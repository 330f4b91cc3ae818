FROM nginx:1.22
COPY nginx.conf /etc/nginx/conf.d/default.conf
COPY index.html main.js /usr/share/nginx/html/
