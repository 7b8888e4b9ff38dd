# This is Node.js with the result of `npm ci` in /app, so the build needs no network.
FROM notes-dependencies:1
WORKDIR /app
RUN mkdir uploads && chown 1000 uploads
ENV NODE_ENV=production
COPY public public
COPY src src
USER 1000
EXPOSE 3000
CMD ["node", "src/server.js"]
