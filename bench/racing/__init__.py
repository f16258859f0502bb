"""The parts of `bench/deploy.py`.

machines.py   blank machines and a laptop        judge.py   watches the cluster from outside
tools.py      Kairos, k3sup and k3s-ansible      tasks.py   everyday tasks on the new cluster
"""
