apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - services.yaml
  - disruptions.yaml
  - nodes.yaml
images:
  - name: quorate
    # newName: registry.example/quorate
    newTag: 0.7.0
