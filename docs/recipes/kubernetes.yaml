apiVersion: v1
kind: Service
metadata:
  name: syncer
spec:
  clusterIP: None                   # headless: the name leads to the pod itself
  selector:
    job-name: syncer
  ports:
  - {name: control, port: 5555}
  - {name: bulk, port: 5556}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: runs
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 20Gi
---
apiVersion: batch/v1
kind: Job
metadata:
  name: syncer
spec:
  podFailurePolicy:
    rules:
    - action: Ignore
      onPodConditions:
      - type: DisruptionTarget
    - action: FailJob               # the run is over, but a check failed: another pod must not resume it
      onExitCodes: {operator: In, values: [1]}
  template:
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 120
      containers:
      - name: syncer
        image: workbench            # yours: Python 3.14 with the workbench
        command: [bash, -c]
        args:
        - |
          install -d -m 700 /tmp/keys
          install -m 600 /keys/* /tmp/keys
          # No `workbench stop`: it would end the learners too. They train on, and rejoin the next pod.
          trap 'workbench checkpoint /runs/far; exit 143' TERM
          # Add --mirror URL to `syncer` for a copy that outlives the volume.
          if [ -d /runs/far ]; then
              workbench resume /runs/far &
          else
              workbench syncer --listen tcp://0.0.0.0:5555 --keys /tmp/keys --preset tiny-4 --out /runs/far &
          fi
          wait $!
        resources:
          requests: {cpu: "4", memory: 16Gi}
          limits: {memory: 16Gi}
        volumeMounts:
        - {name: keys, mountPath: /keys}
        - {name: runs, mountPath: /runs}
        - {name: shm, mountPath: /dev/shm}
      volumes:
      - name: keys
        secret:
          secretName: keys
      - name: runs
        persistentVolumeClaim:
          claimName: runs
      - name: shm                   # contributions wait here; a container's own has 64 MB
        emptyDir: {medium: Memory}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: learner
spec:
  completions: 4
  parallelism: 4
  completionMode: Indexed
  backoffLimitPerIndex: 20          # one learner's failures end no other
  podFailurePolicy:
    rules:
    - action: Ignore
      onPodConditions:
      - type: DisruptionTarget
    - action: FailIndex             # refused by the syncer: another attempt would be too
      onExitCodes: {operator: In, values: [2]}
  template:
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 60
      containers:
      - name: learner
        image: workbench            # with the extra cuda
        command: [bash, -c]
        args:
        - |
          install -d -m 700 /tmp/keys
          install -m 600 /keys/syncer.public "/keys/learner-$JOB_COMPLETION_INDEX.key" /tmp/keys
          exec workbench learner --connect tcp://syncer:5555 --learner "$JOB_COMPLETION_INDEX" --keys /tmp/keys \
              --preset tiny-4 --set machine.notice_s=50 --set machine.accelerator=gpu --set peer_listen=tcp://0.0.0.0:5600
        resources:
          requests: {cpu: "4", memory: 16Gi}
          limits: {memory: 16Gi, nvidia.com/gpu: 1}
        volumeMounts:
        - {name: keys, mountPath: /keys}
      volumes:
      - name: keys
        secret:
          secretName: keys
