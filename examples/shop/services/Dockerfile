# One image for both services: `node catalog.js` and `node orders.js`.
FROM node:22
WORKDIR /app
COPY . .
RUN npm install --omit=dev
ARG VERSION=1
ENV VERSION=$VERSION
USER 1000
