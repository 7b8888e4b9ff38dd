name: contact

services:
  form:
    image: gunicorn:23
    restart: unless-stopped
    # With threads, gunicorn keeps idle connections for 2 s, and does not announce that.
    command: gunicorn --bind :8000 --threads 4 --chdir /app form:application
    volumes:
      - ./form.py:/app/form.py:ro
      - messages:/data
    x-skiff: {host: contact.example.test, port: 8000}

volumes:
  messages:
