"""Real agents in virtual time tell of broken workloads and pages. A webhook's server plays the ingress controller."""

import pytest

from kairos_core.kubernetes.objects import kind_of, path_of
from kairos_testing.kubernetes.ingress import ingress_object
from kairos_testing.webhook import Webhook
from tests.kubernetes.application_objects import (
    CRASH,
    cron_job,
    endpoints,
    job_of,
    running_deployment,
    service,
    unready_pod,
)
from tests.kubernetes.fake_cluster import deployment
from tests.notify.test_clusters import Story

pytestmark = [pytest.mark.thorough, pytest.mark.timeout(900)]


async def create(story, *items):
    return [await story.world.api.ask("POST", path_of(kind_of(each), "default"), each) for each in items]


async def serve(story, *hosts):
    """Create an application with a ready pod, and return its ingress controller."""
    controller = await Webhook.start(story.hosts[-1].machine, 80)
    await publish(story, *hosts)
    return controller


async def publish(story, *hosts):
    node = story.hosts[-1]
    ingress = ingress_object("shop", "") | {"status": {"loadBalancer": {"ingress": [{"ip": str(node.machine.ipv4)}]}}}
    ingress["spec"]["rules"] = [ingress["spec"]["rules"][0] | {"host": host} for host in hosts]
    await create(story, service("shop"), endpoints("shop", node.name), running_deployment("shop"), ingress)


def subjects(messages):
    return sorted(each["subject"] for message in messages for each in message["problems"] if each["state"] == "open")


async def errors_of_the_doctor(story):
    """A simulated machine fails some of the doctor's checks anyway."""
    output = await story.hosts[0].machine.run("kairos", "doctor", check=False)
    return output.code, output.stdout.count("WRONG")


async def broken_applications(lab):
    story = await Story.begin(lab)
    attempt = story.world.terminal.attempt
    controller = await serve(story, "shop.kairos", "shop.example.org", "*.preview.example.org")
    await story.none(3)
    assert {each.method for each in controller.requests()} == {"HEAD"}
    assert len(controller.requests()) <= 9

    before = await errors_of_the_doctor(story)
    controller.answer(502)
    for name in ("blog", "mqtt"):
        await create(story, service(name), deployment(name), unready_pod(name, CRASH, node=story.hosts[1].name))
    dump, _ = await create(story, cron_job("dump"), ingress_object("blog", "blog.example.org"))
    await create(story, job_of(dump, 1, "Failed"))
    pages = ["*.preview.example.org", "shop.example.org", "shop.kairos"]
    others = ["CronJob default/dump", "Deployment default/mqtt", "blog.example.org"]
    messages = await story.news(20)
    assert subjects(messages) == sorted(pages + others), messages
    assert await errors_of_the_doctor(story) == before
    for command in ("status", "open"):
        await story.kairos(command)  # it must exit with 0
    for name in ("shop.example.org", "http://pr1.preview.example.org/cart"):
        opened = await attempt("open", name, "--no-open")
        assert (opened.code, name in opened.text, "status 502" in opened.text) == (0, True, True), opened.text
    assert "CrashLoopBackOff" in (await attempt("open", "blog.example.org", "--no-open", "--timeout=1s")).text
    assert (await attempt("open", "https://other.example.org", "--no-open")).code == 2

    controller.answer(200)
    await story.wait(90)
    assert "502" not in (await attempt("open")).text


def test_each_outage_is_one_problem_and_changes_no_exit_code(runner):
    runner.run(broken_applications)


async def missing_controller(lab):
    story = await Story.begin(lab)
    attempt = story.world.terminal.attempt
    await publish(story, "shop.kairos")
    await story.wait(30)
    assert " unknown " in (await attempt("open")).text

    assert subjects(await story.news(20)) == ["shop.kairos"]
    doctor = await story.hosts[0].machine.run("kairos", "doctor", check=False)
    assert "shop.kairos is down: no ingress controller runs" in doctor.stdout

    await Webhook.start(story.hosts[-1].machine, 80)
    await story.wait(90)
    assert " ready " in (await attempt("open")).text


def test_a_host_is_down_until_an_ingress_controller_answers(runner):
    runner.run(missing_controller)


async def many_hosts(lab):
    story = await Story.begin(lab)
    controller = await serve(story, *(f"shop-{number}.example.org" for number in range(200)))
    while len(controller.requests()) < 200:  # the worst moment is the end of a round
        await story.none(0.5)
    controller.answer(504)
    await story.none(9)
    assert len(controller.requests()) == 200
    assert "shop-0.example.org" in subjects(await story.news(7))


def test_with_200_hosts_an_outage_is_reported_within_16_minutes(runner):
    runner.run(many_hosts)
