FROM localhost/django-packages
WORKDIR /app
COPY . .
RUN install -d -o www-data /uploads
USER www-data
ENV DJANGO_SETTINGS_MODULE=notes.settings PYTHONUNBUFFERED=1 PYTHONPATH=/app
EXPOSE 8000
CMD ["gunicorn", "--bind", "0.0.0.0:8000", "django.core.wsgi:get_wsgi_application()"]
