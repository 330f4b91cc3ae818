FROM node:26
WORKDIR /app
COPY . .
RUN npm install --omit=dev
USER 1000
CMD ["node", "server.js"]
