import asyncio

from kairos_testing.transports import RecordingHost, running, within


async def test_two_tasks_can_close_a_stream_whose_peer_does_not_answer(make_tls, monkeypatch):
    monkeypatch.setattr("kairos_transport_tls.stream.CLOSE_TIME", 0.01)
    async with running(make_tls(), RecordingHost("a"), RecordingHost("b")) as (a, b):
        near, far = await a.open_stream(b)
        lost = asyncio.Event()
        near.when_lost(lost.set)
        socket_transport = far._writer.transport._ssl_protocol._transport
        socket_transport.pause_reading()
        assert await asyncio.gather(near.close(), near.close(), return_exceptions=True) == [None, None]
        await within(lost.wait())
        socket_transport.resume_reading()
