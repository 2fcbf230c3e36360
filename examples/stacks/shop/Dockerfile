FROM python:3-slim
RUN pip install --no-cache-dir gunicorn psycopg2-binary
WORKDIR /app
COPY shop.py .
USER www-data
