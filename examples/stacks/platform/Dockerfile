FROM python:3-slim
RUN pip install --no-cache-dir gunicorn psycopg2-binary
WORKDIR /app
COPY company.py .
USER www-data
