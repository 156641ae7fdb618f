"""Wagtail, a content management system on Django and psycopg 3."""

from __future__ import annotations

import re
from contextlib import AbstractContextManager

from bench.applications.answers import Answer
from bench.applications.base import WORDS, Application

VARYING = re.compile(
    r'(?<=")[A-Za-z0-9]{64}(?=")'  # a form's token
    r"|(?:page|model)(?= log entries)"  # Wagtail takes this word from the first of a set of classes
    r"|[Jj]ust now|\d+\sminutes? ago|\d\d:\d\d(?= by )"
    r"|[A-Z][a-z]+\.? \d+, \d{4}(?:, (?:\d+(?::\d\d)? [ap]\.m\.|noon|midnight))?"
)
PAGES = """
    /
    /part-1/
    /part-2/post-7/
    /search/?query=amber
    /search/?query=ridge+grove
    /sitemap.xml
    /api/pages/?order=title&limit=20
    /api/pages/?type=home.Post&fields=*&limit=20
    /api/pages/?search=cedar
    /api/pages/?type=home.Post&tags=amber
    /admin/
    /admin/pages/3/
    /admin/pages/4/
    /admin/pages/4/?ordering=title
    /admin/pages/search/?q=bir
    /admin/pages/20/edit/
    /admin/pages/20/history/
    /admin/reports/site-history/
    /admin/reports/aging-pages/
    /admin/reports/page-types-usage/
    /admin/users/
    /admin/groups/
    /admin/redirects/
    /admin/documents/
    /admin/tag-autocomplete/?term=s
    /admin/choose-page/4/
""".split()
ADDED = {
    "home/models.py": """
from modelcluster.contrib.taggit import ClusterTaggableManager
from modelcluster.fields import ParentalKey
from taggit.models import TaggedItemBase
from wagtail.search import index
class PostTag(TaggedItemBase):
    content_object = ParentalKey("Post", related_name="tagged_items", on_delete=models.CASCADE)
class Part(Page):
    def posts(self):
        posts = Post.objects.child_of(self).live().public()
        return posts.order_by("-first_published_at").prefetch_related("tags")[:20]
class Post(Page):
    body, tags = models.TextField(blank=True), ClusterTaggableManager(through=PostTag, blank=True)
    content_panels, api_fields = Page.content_panels + ["body", "tags"], ["body", "tags"]
    search_fields = Page.search_fields + [index.SearchField("body")]
""",
    "home/templates/home/post.html": "{{ page.body }} {{ page.tags.all|join:' ' }}",
    "home/templates/home/part.html": (
        "{% for post in page.posts %}{{ post.url }} {{ post.tags.all|join:' ' }}{% endfor %}"
    ),
    "web/urls.py": """
from wagtail.api.v2 import router, views
from wagtail.contrib.sitemaps.views import sitemap
api = router.WagtailAPIRouter("wagtailapi")
api.register_endpoint("pages", views.PagesAPIViewSet)
urlpatterns[:0] = [path("api/", api.urls), path("sitemap.xml", sitemap)]
""",
    "web/settings/dev.py": """
DEBUG = False
WAGTAIL_ENABLE_UPDATE_CHECK = False
WAGTAIL_GRAVATAR_PROVIDER_URL = None
WAGTAILADMIN_BASE_URL = "http://127.0.0.1"
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
INSTALLED_APPS += ["django.contrib.postgres", "django.contrib.sitemaps", "wagtail.api.v2", "rest_framework"]
LOGGING = {
    "version": 1,
    "handlers": {"out": {"class": "logging.StreamHandler"}},
    "root": {"handlers": ["out"], "level": "ERROR"},
}
DATABASES["default"] = dict(
    ENGINE="django.db.backends.postgresql", NAME="app", USER="shardforge", HOST="127.0.0.1", CONN_MAX_AGE=None,
)
""",
}
"""What is appended to the files of a new Wagtail project."""
FILL = """
import random
from django.contrib.auth.models import User
from home.models import HomePage, Part, Post
chance, user, top = random.Random(1), User.objects.create_superuser("admin", "", "yardstick"), HomePage.objects.get()
for word in WORDS: User.objects.create_user(word, last_name=word)
for part in [top.add_child(instance=Part(title=f"Part {n}")) for n in range(1, 5)]:
    for n in range(30):
        body = " ".join(chance.choices(WORDS + [f"w{k}" for k in range(300)], k=120))
        post = Post(title=" ".join(chance.choices(WORDS, k=3)), slug=f"post-{n}", body=body, owner=user)
        post.tags.add(*chance.sample(WORDS, 3))
        part.add_child(instance=post).save_revision(user=user, log_action=True)
"""


class Wagtail(Application):
    """A site of 120 posts. A round publishes three more, and reads the site, its API and its admin pages."""

    pins = ("wagtail==8.1.1", "django==5.2.20", "psycopg[binary]==3.3.11", "gunicorn==27.0.1")
    rounds = 4

    def configure(self, database_port: int) -> None:
        self.environment = {
            "DJANGO_SETTINGS_MODULE": "web.settings.dev",
            "PYTHONPATH": ".",
            "PGPORT": str(database_port),
        }
        if (self.home / "web").exists():
            return
        self.run("wagtail", "start", "web", ".")
        for name, text in ADDED.items():
            with (self.home / name).open("a", encoding="utf-8") as file:
                file.write(text)
        self.run("django-admin", "makemigrations", "home", "--skip-checks")

    def migrate(self) -> None:
        self.run("django-admin", "migrate", "--skip-checks")

    def serve(self) -> AbstractContextManager[None]:
        return self.serving("/admin/login/", "gunicorn", "web.wsgi", "-b", f"127.0.0.1:{self.port}", "--timeout", "120")

    def post(self, path: str, **form: object) -> None:
        """Submit a form with Django's token."""
        token = next(cookie.value for cookie in self.cookies if cookie.name == "csrftoken")
        self.submit(path, {"csrfmiddlewaretoken": token, **form})

    def fill(self) -> None:
        self.run("python", "-c", f"import django; django.setup(); WORDS = {WORDS!a}{FILL}")
        self.post("/admin/login/", username="admin", password="yardstick", next="/admin/groups/")

    def round(self, n: int) -> None:
        for part in (5, 6, 7):
            self.post(
                f"/admin/pages/add/home/post/{part}/",
                title=self.words(3),
                slug=f"new-{n}",
                body=self.words(80),
                tags=",".join(self.random.sample(WORDS, 3)),
                **{"action-publish": "action-publish", "comments-TOTAL_FORMS": 0, "comments-INITIAL_FORMS": 0},
            )
        for page in PAGES:
            self.ask(page)

    def lists(self) -> None:
        for offset in range(0, 120, 20):
            self.ask(f"/api/pages/?order=title,id&limit=20&offset={offset}")
        for page in ("users/", "groups/", "pages/4/?ordering=title", "tag-autocomplete/?term=s"):
            self.ask(f"/admin/{page}")

    @staticmethod
    def comparable(answer: Answer) -> Answer:
        body = answer.body
        if answer.url.endswith("/part-1/"):  # its posts are sorted by a date that none has, so any twenty may come
            body = body.count("/part-1/post-")
        elif answer.url.endswith("/admin/pages/3/"):  # the parts are sorted by their last revision, and have none
            body = sorted(VARYING.sub("<masked>", body).splitlines())
        elif isinstance(body, str):
            body = VARYING.sub("<masked>", body)
        elif "html" in body:
            body = body | {"html": VARYING.sub("<masked>", body["html"])}
        return answer._replace(body=body)
