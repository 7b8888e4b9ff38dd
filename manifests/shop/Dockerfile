FROM python:3.13-slim
RUN mkdir /uploads && chown 1000 /uploads
ENV PYTHONUNBUFFERED=1
WORKDIR /app
COPY app .
USER 1000
EXPOSE 8000
CMD ["python3", "web.py"]
